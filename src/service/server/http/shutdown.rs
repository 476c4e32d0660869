//! Responds with 503 to the requests that a shutdown interrupts, so that clients try again.

use std::time::Duration;

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::error::ApiError;
use crate::service::error::Error;

/// How long a request in progress may continue after the shutdown has begun.
pub(super) const GRACE: Duration = Duration::from_secs(4);

/// Middleware that ends a request which outlasts [`GRACE`]. Each command is safe to interrupt.
pub(super) async fn interrupt_slow_request(
    State(stop): State<CancellationToken>,
    request: Request,
    next: Next,
) -> Response {
    let end_of_grace = async {
        stop.cancelled().await;
        sleep(GRACE).await;
    };
    tokio::select! {
        response = next.run(request) => response,
        () = end_of_grace => ApiError::from(Error::shutting_down()).into_response(),
    }
}
