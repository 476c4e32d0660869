//! The health and metrics endpoints. They need no token, so they never quote database errors.

use axum::{
    Json,
    extract::State,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde_json::json;

use super::error::{Answer, ApiError};
use crate::{
    health::Status,
    server::{managed_database::ManagedDatabase, metrics, watchdog::Watchdog},
};

/// The liveness probe. It passes during a database outage, because a restart would not help.
pub(super) async fn alive(State(watchdog): State<Watchdog>) -> Answer<&'static str> {
    match watchdog.stuck_task() {
        None => Ok("ok"),
        Some(task) => Err(ApiError::unavailable(format!(
            "The {task} is stuck: restart inboxd"
        ))),
    }
}

/// Responds with 503 if the health status is failing, and with 200 if it is healthy or a warning.
pub(super) async fn health(State(database): State<ManagedDatabase>) -> Answer<impl IntoResponse> {
    let snapshot = database.snapshot().await?;
    let code = if snapshot.status == Status::Failing {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::OK
    };
    let titles = Vec::from_iter(snapshot.problems.iter().map(|problem| &problem.title));
    Ok((
        code,
        Json(json!({ "status": snapshot.status, "problems": titles })),
    ))
}

pub(super) async fn metrics(State(database): State<ManagedDatabase>) -> Answer<impl IntoResponse> {
    let content_type = [(
        header::CONTENT_TYPE,
        "text/plain; version=0.0.4; charset=utf-8",
    )];
    Ok((content_type, metrics::render(&*database.snapshot().await?)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::{
        inbox::Scope,
        postgres::{ConnectionString, Database},
        run::Context,
        server::scheduler,
    };

    #[tokio::test(start_paused = true)]
    async fn liveness_fails_for_a_stuck_scheduler_and_not_for_an_absent_database() {
        let watchdog = Watchdog::default();
        let mut database =
            Database::new(ConnectionString::parse("postgres://?host=/nowhere", |_| None).unwrap());
        database.heartbeat = watchdog.scheduler.clone();
        let context = Context::new(database, Scope::default(), CancellationToken::new());
        let task = tokio::spawn(scheduler::new(context, &Default::default()).1);
        for expected in [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE] {
            tokio::time::sleep(Duration::from_secs(300)).await;
            watchdog.observer.beat();
            let answer = alive(State(watchdog.clone())).await.into_response();
            assert_eq!(answer.status(), expected);
            task.abort();
        }
    }
}
