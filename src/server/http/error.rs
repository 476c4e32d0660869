//! Errors as RFC 9457 problems, and the extractors that answer with them. The `type` is stable, the
//! rest is for people.

use axum::{
    Json,
    extract::{
        FromRequest, FromRequestParts,
        rejection::{JsonRejection, PathRejection, QueryRejection},
    },
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{
    maintenance::CommandError,
    postgres::{DbError, ErrorKind},
};

/// An error, as `application/problem+json`.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::server) struct ApiError {
    /// A stable name, such as `urn:inboxd:not-found`.
    #[serde(rename = "type")]
    kind: String,
    /// The meaning of the status code.
    title: &'static str,
    /// The status code.
    status: u16,
    /// What is wrong with this request.
    detail: String,
}

impl ApiError {
    pub(in crate::server) fn new(
        status: StatusCode,
        kind: &str,
        detail: impl Into<String>,
    ) -> Self {
        Self {
            kind: format!("urn:inboxd:{kind}"),
            title: status.canonical_reason().unwrap_or_default(),
            status: status.as_u16(),
            detail: detail.into(),
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The detail as the page shows it.
    pub(super) fn sentence(&self) -> String {
        let mut text = format!("{}.", self.detail);
        if let Some(first) = text.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        text
    }

    pub(in crate::server) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not-found", detail)
    }

    pub(in crate::server) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid-request", detail)
    }

    pub(in crate::server) fn method_not_allowed() -> Self {
        Self::new(
            StatusCode::METHOD_NOT_ALLOWED,
            "method-not-allowed",
            "See /openapi.json",
        )
    }

    pub(in crate::server) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "in-progress", detail)
    }

    pub(in crate::server) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        (self.status(), content_type, Json(self)).into_response()
    }
}

impl From<DbError> for ApiError {
    fn from(error: DbError) -> Self {
        match error.kind {
            ErrorKind::Busy => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "busy", error.to_string())
            }
            ErrorKind::InvalidData => Self::invalid(error.to_string()),
            ErrorKind::Unreachable | ErrorKind::NotInitialized => {
                Self::unavailable(error.to_string())
            }
            _ => Self::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "database",
                error.to_string(),
            ),
        }
    }
}

impl From<CommandError> for ApiError {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::NotFound(detail) => Self::not_found(detail),
            CommandError::Invalid(detail) => Self::invalid(detail),
            CommandError::InProgress => Self::conflict(error.to_string()),
            CommandError::Database(error) => error.into(),
        }
    }
}

/// Parts of the request's path.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Path), rejection(ApiError))]
pub(super) struct Path<T>(pub(super) T);

/// The request's query.
#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Query), rejection(ApiError))]
pub(super) struct Query<T>(pub(super) T);

/// The request's body, in JSON.
#[derive(FromRequest)]
#[from_request(via(Json), rejection(ApiError))]
pub(super) struct Body<T>(pub(super) T);

impl From<JsonRejection> for ApiError {
    fn from(rejection: JsonRejection) -> Self {
        Self::new(rejection.status(), "invalid-request", rejection.body_text())
    }
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}
