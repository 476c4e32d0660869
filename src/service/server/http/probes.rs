//! The health and metrics endpoints. They need no token, so they never quote database errors.

use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde_json::json;

use super::error::{Answer, ApiError};
use crate::service::{
    health::Status,
    server::{
        managed_database::{Databases, snapshots},
        metrics,
    },
};

/// The liveness probe. It passes during a database outage, because a restart would not help.
pub(super) async fn alive(Extension(databases): Extension<Databases>) -> Answer<&'static str> {
    match databases.iter().find_map(|one| one.watchdog.stuck_task()) {
        None => Ok("ok"),
        Some(task) => Err(ApiError::unavailable(format!(
            "The {task} is stuck: restart inboxd"
        ))),
    }
}

/// Responds with 503 if a database is failing, and with 200 if each is healthy or has a warning.
pub(super) async fn health(
    Extension(databases): Extension<Databases>,
) -> Answer<impl IntoResponse> {
    let (mut status, mut titles) = (Status::Healthy, Vec::new());
    for (name, snapshot) in snapshots(&databases).await? {
        let prefix = if name.is_empty() { name } else { name + ": " };
        status = status.max(snapshot.status);
        titles.extend(
            snapshot
                .problems
                .iter()
                .map(|one| prefix.clone() + &one.title),
        );
    }
    let code = match status {
        Status::Failing => StatusCode::SERVICE_UNAVAILABLE,
        Status::Healthy | Status::Warning => StatusCode::OK,
    };
    Ok((code, Json(json!({ "status": status, "problems": titles }))))
}

pub(super) async fn metrics(
    Extension(databases): Extension<Databases>,
) -> Answer<impl IntoResponse> {
    let content_type = [(
        header::CONTENT_TYPE,
        "text/plain; version=0.0.4; charset=utf-8",
    )];
    Ok((content_type, metrics::render(&snapshots(&databases).await?)))
}
