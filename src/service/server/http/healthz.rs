//! `/healthz`, `/livez`, `/readyz` and `/metrics`. They need no token, so they never quote database
//! errors.

use axum::{
    Extension, Json,
    http::{StatusCode, header},
    response::IntoResponse,
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    error::{ApiError, ApiResult},
    extract::Query,
};
use crate::service::{
    health::Status,
    server::{
        managed_database::{Databases, snapshots},
        metrics,
    },
};

const PROMETHEUS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Responds with 200, unless the inboxd process is stuck.
///
/// A database outage does not affect the response, because a restart would not help.
#[utoipa::path(get, path = "/livez", responses((status = 200, body = String)))]
pub(super) async fn liveness(
    Extension(databases): Extension<Databases>,
) -> ApiResult<&'static str> {
    for database in databases.iter() {
        if let Some(problem) = database.watchdog.stuck_task_problem() {
            let detail = format!("{}: restart inboxd", problem.title);
            return Err(ApiError::unavailable(detail));
        }
    }
    Ok("ok")
}

/// Responds like `/livez`, so that the web UI stays reachable during a database outage.
#[utoipa::path(get, path = "/readyz", responses((status = 200, body = String)))]
pub(super) async fn readiness(databases: Extension<Databases>) -> ApiResult<&'static str> {
    liveness(databases).await
}

/// The mildest health status for which the response is 503. The default is `failing`.
#[derive(Default, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum FailOn {
    Warning,
    #[default]
    Failing,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct HealthQuery {
    #[serde(default)]
    #[param(inline, required = false)]
    fail_on: FailOn,
}

/// A summary of the latest health check.
#[derive(Serialize, ToSchema)]
pub(super) struct Health {
    status: Status,
    /// The title of each problem.
    problems: Vec<String>,
}

/// Responds with 503 if the health status is `failing`, or with `fail_on=warning` also `warning`.
#[utoipa::path(
    get, path = "/healthz", params(HealthQuery),
    responses(
        (status = 200, body = Health),
        (status = 503, content(
            (Health = "application/json"), (ApiError = "application/problem+json")
        ))
    )
)]
pub(super) async fn health(
    Extension(databases): Extension<Databases>,
    Query(query): Query<HealthQuery>,
) -> ApiResult<(StatusCode, Json<Health>)> {
    let mut status = Status::Healthy;
    let mut problems = Vec::new();
    for (name, snapshot) in snapshots(&databases).await? {
        status = status.max(snapshot.status);
        for problem in &snapshot.problems {
            match &name {
                Some(name) => problems.push(format!("{name}: {}", problem.title)),
                None => problems.push(problem.title.clone()),
            }
        }
    }

    let code = match (status, query.fail_on) {
        (Status::Healthy, _) | (Status::Warning, FailOn::Failing) => StatusCode::OK,
        (Status::Failing, _) | (Status::Warning, FailOn::Warning) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
    };
    Ok((code, Json(Health { status, problems })))
}

/// Returns the metrics in the text format of Prometheus.
#[utoipa::path(get, path = "/metrics", responses((status = 200, body = String)))]
pub(super) async fn metrics(
    Extension(databases): Extension<Databases>,
) -> ApiResult<impl IntoResponse> {
    let text = metrics::render(&snapshots(&databases).await?);
    Ok(([(header::CONTENT_TYPE, PROMETHEUS_TEXT)], text))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::service::{
        config::Config,
        postgres::{ConnectionString, Database},
        run::Context,
        server::managed_database::ManagedDatabase,
    };

    #[tokio::test(start_paused = true)]
    async fn healthz_fails_whenever_livez_does() {
        const URL: &str = "postgres://?host=/nowhere";
        let variables = [("DATABASE_URL".into(), URL.into())].into();
        let config = Config::load(None, variables, Default::default(), None).unwrap();
        let database = Database::new(None, ConnectionString::parse(URL, |_| None).unwrap());
        let context = Context::new(database, Default::default(), Default::default());
        // The workers are never started, so their heartbeats stop at once.
        let (database, _workers) = ManagedDatabase::new(context, &config, None);
        let databases = Extension(Databases::from([database.clone()]));

        let watchdog = &database.watchdog;
        for (working, expected) in [
            (&watchdog.scheduler, "The health check is stuck"),
            (&watchdog.observer, "The maintenance scheduler is stuck"),
        ] {
            tokio::time::advance(Duration::from_secs(121)).await;
            working.beat();
            assert!(liveness(databases.clone()).await.is_err());

            let fail_on = FailOn::Failing;
            let response = health(databases.clone(), Query(HealthQuery { fail_on }));
            let Ok((code, Json(body))) = response.await else {
                panic!("the response has no health status");
            };
            assert_eq!(code, StatusCode::SERVICE_UNAVAILABLE);
            assert_eq!(body.problems, [expected]);
        }
    }
}
