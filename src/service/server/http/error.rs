//! HTTP errors in the format of RFC 9457. Clients can rely on `type`, but the texts may change.

use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::Serialize;
use utoipa::ToSchema;

use crate::service::error::{Error, ErrorKind};

pub(super) type ApiResult<T> = Result<T, ApiError>;

/// The body of an error response, sent as `application/problem+json`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(super) struct ApiError {
    /// A stable identifier for the kind of error, such as `urn:inboxd:not-found`.
    #[serde(rename = "type")]
    kind: String,
    /// The standard phrase for the HTTP status code, such as `Not Found`.
    title: &'static str,
    /// The HTTP status code.
    status: u16,
    /// An explanation of why this request failed.
    detail: String,
    /// Present, and true, if a change has failed with a status of 500 or above before it has
    /// connected to the database. Any other change with such a status may have taken effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    nothing_changed: bool,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, kind: &str, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("urn:inboxd:{kind}"),
            title: status.canonical_reason().unwrap_or_default(),
            status: status.as_u16(),
            detail: detail.into(),
            nothing_changed: false,
        }
    }

    pub(super) fn without_effect(self) -> Self {
        Self {
            nothing_changed: true,
            ..self
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The explanation as a sentence for a web page. A name at its start keeps its spelling.
    pub(super) fn detail_as_sentence(&self) -> String {
        let mut text = format!("{}.", self.detail);
        let word = self.detail.split(' ').next().unwrap_or_default();
        let is_name = word.contains(['.', '_']) || word == "inboxd";
        if !is_name && let Some(first) = text.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        text
    }

    pub(super) fn forbidden(kind: &str, detail: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, kind, detail)
    }

    pub(super) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not-found", detail)
    }

    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid-request", detail)
    }

    pub(super) fn unavailable(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, "application/problem+json")];
        (
            self.status(),
            content_type,
            Extension(self.clone()),
            Json(self),
        )
            .into_response()
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let detail = error.to_string();
        match error.kind {
            ErrorKind::Busy => Self::new(StatusCode::SERVICE_UNAVAILABLE, "busy", detail),
            ErrorKind::InProgress => Self::new(StatusCode::CONFLICT, "in-progress", detail),
            ErrorKind::NotFound => Self::not_found(detail),
            ErrorKind::InvalidData => Self::invalid(detail),
            ErrorKind::Unreachable
            | ErrorKind::NoUrl
            | ErrorKind::TlsFailed
            | ErrorKind::LoginRefused
            | ErrorKind::NoDatabase
            | ErrorKind::NoFreeConnection
            | ErrorKind::BeingRestored
            | ErrorKind::NewDatabase
            | ErrorKind::NotInitialized => Self::unavailable(detail),
            ErrorKind::AcceptedTwice
            | ErrorKind::Refused
            | ErrorKind::Database
            | ErrorKind::Bug
            | ErrorKind::TableDiffers
            | ErrorKind::UnfinishedWork => {
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, "database", detail)
            }
        }
    }
}
