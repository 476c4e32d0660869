//! Answers in words where a client asks for that. A browser gets a page instead of an error in
//! JSON, and `Accept: text/plain` gets the result of a command as the command line prints it.

use axum::{
    extract::Request,
    http::header,
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::{error::ApiError, result_text::ResultText, views};

/// Middleware that chooses the form of a response by the header `Accept`.
pub(super) async fn negotiate(request: Request, next: Next) -> Response {
    let accept = request.headers().get(header::ACCEPT);
    let accept = accept.and_then(|value| value.to_str().ok());
    let wants_text = accept.and_then(|types| types.split(';').next()) == Some("text/plain");
    let wants_page = accept.is_some_and(|types| types.starts_with("text/html"));
    let path = request.uri().path().to_owned();

    let mut response = next.run(request).await;
    if wants_text && let Some(ResultText(text)) = response.extensions_mut().remove() {
        return text.into_response();
    }
    if wants_page && let Some(error) = response.extensions_mut().remove::<ApiError>() {
        let mut page = views::unanswered(&path, &error).into_response();
        for challenge in response.headers().get_all(header::WWW_AUTHENTICATE) {
            let headers = page.headers_mut();
            headers.append(header::WWW_AUTHENTICATE, challenge.clone());
        }
        return page;
    }
    response
}
