//! The page at `/`, with its style and script.

use axum::{
    extract::State,
    http::{HeaderName, header},
    response::{Html, IntoResponse},
};

use super::{Api, ApiError};
use crate::server::page;

/// Nothing is loaded from elsewhere, and no other site can frame the page.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
 connect-src 'self'; \
                               img-src data:; form-action 'none'; frame-ancestors 'none'; \
                               base-uri 'none'";

type File = ([(HeaderName, &'static str); 1], &'static str);

pub(super) async fn show(State(api): State<Api>) -> Result<impl IntoResponse, ApiError> {
    let html = page::render(&*api.snapshot().await?, api.database.to_string())
        .map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok((
        [(header::CONTENT_SECURITY_POLICY, SECURITY_POLICY)],
        Html(html),
    ))
}

pub(super) async fn style() -> File {
    (
        [(header::CONTENT_TYPE, "text/css; charset=utf-8")],
        page::STYLE,
    )
}

pub(super) async fn script() -> File {
    (
        [(header::CONTENT_TYPE, "text/javascript; charset=utf-8")],
        page::SCRIPT,
    )
}
