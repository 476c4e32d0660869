//! `/healthz`, `/livez`, `/readyz` and `/metrics`. They need no token, so they never quote database
//! errors.

use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde_json::json;

use super::error::{ApiError, ApiResult};
use crate::service::{
    health::Status,
    server::{
        managed_database::{Databases, snapshots},
        metrics,
    },
};

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Responds with 503 if a task is stuck. It passes during a database outage, because a restart
/// would not help. `/readyz` uses this handler too.
pub(super) async fn liveness(
    Extension(databases): Extension<Databases>,
) -> ApiResult<&'static str> {
    for database in databases.iter() {
        if let Some(task) = database.watchdog.stuck_task() {
            let detail = format!("The {task} is stuck: restart inboxd");
            return Err(ApiError::unavailable(detail));
        }
    }
    Ok("ok")
}

/// Responds with 503 if a database is failing, and with 200 if each is healthy or has a warning.
pub(super) async fn health(
    Extension(databases): Extension<Databases>,
) -> ApiResult<impl IntoResponse> {
    let mut status = Status::Healthy;
    let mut titles = Vec::new();
    for (name, snapshot) in snapshots(&databases).await? {
        status = status.max(snapshot.status);
        for problem in &snapshot.problems {
            match &name {
                Some(name) => titles.push(format!("{name}: {}", problem.title)),
                None => titles.push(problem.title.clone()),
            }
        }
    }

    let code = match status {
        Status::Failing => StatusCode::SERVICE_UNAVAILABLE,
        Status::Healthy | Status::Warning => StatusCode::OK,
    };
    Ok((code, Json(json!({ "status": status, "problems": titles }))))
}

/// The metrics of all databases, in the text format of Prometheus.
pub(super) async fn metrics(
    Extension(databases): Extension<Databases>,
) -> ApiResult<impl IntoResponse> {
    let text = metrics::render(&snapshots(&databases).await?);
    Ok(([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], text))
}
