//! The endpoints without a token. They show no text of the database.

use axum::{
    Json,
    extract::State,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde::Serialize;

use super::{Api, ApiError};
use crate::{health::verdict::Status, server::metrics};

#[derive(Serialize)]
struct Health<'a> {
    status: Status,
    problems: Vec<&'a str>,
}

/// This process answers. The page must stay reachable while the database is away.
pub(super) async fn alive() -> &'static str {
    "ok"
}

/// The verdict: 200 if messages are processed once, else 503.
pub(super) async fn health(State(api): State<Api>) -> Result<impl IntoResponse, ApiError> {
    let snapshot = api.snapshot().await?;
    let code = if snapshot.status == Status::Failing {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::OK
    };
    let health = Health {
        status: snapshot.status,
        problems: snapshot
            .problems
            .iter()
            .map(|problem| problem.title.as_str())
            .collect(),
    };
    Ok((code, Json(health)).into_response())
}

/// The snapshot in Prometheus' text format.
pub(super) async fn metrics(State(api): State<Api>) -> Result<impl IntoResponse, ApiError> {
    let content_type = [(
        header::CONTENT_TYPE,
        "text/plain; version=0.0.4; charset=utf-8",
    )];
    Ok((content_type, metrics::render(&*api.snapshot().await?)))
}
