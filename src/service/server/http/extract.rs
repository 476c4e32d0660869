//! Wraps axum's extractors, so that an invalid request gets a JSON [`ApiError`], not plain text.

use std::error::Error;

use axum::{
    Json,
    body::Bytes,
    extract::{
        FromRequest, FromRequestParts, Request,
        rejection::{JsonRejection, PathRejection, QueryRejection},
    },
};
use serde::{Deserialize, de::DeserializeOwned};
use utoipa::IntoParams;

use super::error::ApiError;

#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Path), rejection(ApiError))]
pub(super) struct Path<T>(pub(super) T);

#[derive(FromRequestParts)]
#[from_request(via(axum::extract::Query), rejection(ApiError))]
pub(super) struct Query<T>(pub(super) T);

pub(super) struct Body<T>(pub(super) T);

/// The JSON body of a request.
pub(super) trait RequestBody: DeserializeOwned {
    /// A sentence with a valid body, for the OpenAPI document and for errors.
    const EXAMPLE: &str;
}

impl<T: RequestBody, S: Send + Sync> FromRequest<S> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let Json(body) = Json::from_request(request, state)
            .await
            .map_err(invalid_body::<T>)?;
        Ok(Self(body))
    }
}

/// A JSON body that a request may leave out. It needs no `Content-Type`.
pub(super) struct OptionalBody<T>(pub(super) T);

impl<T: RequestBody + Default, S: Send + Sync> FromRequest<S> for OptionalBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let bytes = Bytes::from_request(request, state)
            .await
            .map_err(|rejection| invalid_body::<T>(rejection.into()))?;
        if bytes.is_empty() {
            return Ok(Self(T::default()));
        }
        let Json(body) = Json::from_bytes(&bytes).map_err(invalid_body::<T>)?;
        Ok(Self(body))
    }
}

fn invalid_body<T: RequestBody>(rejection: JsonRejection) -> ApiError {
    let cause = match rejection.source().and_then(Error::source) {
        Some(cause) => format!("The request body is invalid: {cause}"),
        None => rejection.body_text(),
    };
    let detail = format!("{cause}. {}", T::EXAMPLE);
    ApiError::new(rejection.status(), "invalid-request", detail)
}

/// The parameter `?reason=`, which every request that changes something accepts.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReasonQuery {
    /// The reason for this change. It is recorded in the history.
    #[serde(default)]
    #[param(required = false)]
    pub(super) reason: String,
}

impl From<PathRejection> for ApiError {
    fn from(rejection: PathRejection) -> Self {
        Self::invalid(rejection.body_text())
    }
}

impl From<QueryRejection> for ApiError {
    fn from(rejection: QueryRejection) -> Self {
        match rejection.source() {
            Some(cause) => Self::invalid(format!("Invalid query string: {cause}")),
            None => Self::invalid(rejection.body_text()),
        }
    }
}
