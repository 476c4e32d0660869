//! Attaches a command's result in words to its response. `for_people.rs` sends it on request.

use std::fmt::Display;

use axum::{
    Extension,
    http::StatusCode,
    response::{IntoResponse, Response},
};

#[derive(Clone)]
pub(super) struct ResultText(pub(super) String);

pub(super) fn with_text(text: impl Display, response: impl IntoResponse) -> Response {
    (Extension(ResultText(text.to_string())), response).into_response()
}

/// The response of a command whose result has no form in JSON.
pub(super) fn no_content(text: impl Display) -> Response {
    with_text(text, StatusCode::NO_CONTENT)
}
