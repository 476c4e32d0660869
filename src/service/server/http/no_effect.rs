//! Tells a client that its failed change has had no effect, if it has never reached the database.
//! The kind of the error cannot say that, because a connection can also break after a commit.

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse, Response},
};

use super::error::ApiError;
use crate::service::{postgres::Contact, server::managed_database::ManagedDatabase};

/// Middleware that marks the error of a change for which no connection was made.
pub(super) async fn mark_error(mut request: Request, next: Next) -> Response {
    let is_change = !request.method().is_safe();
    let handle = request.extensions_mut().get_mut::<ManagedDatabase>();
    let Some(database) = handle.filter(|_| is_change) else {
        return next.run(request).await;
    };
    let contact = Contact::default();
    database.context.database.contact = contact.clone();

    let response = next.run(request).await;
    match response.extensions().get::<ApiError>() {
        Some(error) if error.status().is_server_error() && !contact.was_made() => {
            error.clone().without_effect().into_response()
        }
        _ => response,
    }
}
