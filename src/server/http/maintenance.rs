//! The plan, the runs and the pause.

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderName, StatusCode, header},
};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    Api, ApiError,
    access::Actor,
    error::{Body, Path, Query},
    inboxes::finish,
};
use crate::{
    clock,
    health::snapshot::Run,
    maintenance::{
        self, PlannedStep,
        acts::{self, Done},
    },
    postgres,
};

const RUNS_PER_PAGE: i64 = 50;

/// What runs will do.
#[derive(Serialize, ToSchema)]
pub(super) struct Plan {
    #[schema(value_type = Vec<Object>)]
    steps: Vec<PlannedStep>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Horizon {
    /// How many days to look ahead.
    #[serde(default)]
    days: u16,
}

/// What a run would do now, or within some days.
#[utoipa::path(get, path = "/v1/plan", params(Horizon), responses((status = 200, body = Plan)))]
pub(super) async fn plan(
    State(api): State<Api>,
    Query(Horizon { days }): Query<Horizon>,
) -> Result<Json<Plan>, ApiError> {
    let policies = &*api.policies;
    let observed = maintenance::observe(&mut api.session().await?.connection, policies).await?;
    Ok(Json(Plan {
        steps: observed.forecast(policies, days),
    }))
}

/// A page of runs.
#[derive(Serialize, ToSchema)]
pub(super) struct Runs {
    items: Vec<Run>,
    /// The value of `before` for the next page; `None` on the last one.
    next_cursor: Option<i64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Cursor {
    /// Only runs with a smaller number.
    before: Option<i64>,
}

/// The runs that had something to do, newest first.
#[utoipa::path(get, path = "/v1/runs", params(Cursor), responses((status = 200, body = Runs)))]
pub(super) async fn runs(
    State(api): State<Api>,
    Query(Cursor { before }): Query<Cursor>,
) -> Result<Json<Runs>, ApiError> {
    let runs =
        postgres::read_runs(&mut api.session().await?.connection, before, RUNS_PER_PAGE).await?;
    let is_full = runs.len() as i64 == RUNS_PER_PAGE;
    Ok(Json(Runs {
        next_cursor: runs.last().filter(|_| is_full).map(|run| run.id),
        items: runs.into_iter().map(Run::from).collect(),
    }))
}

/// Starts a run. If one works already, that one is returned.
#[utoipa::path(post, path = "/v1/runs", responses((status = 202, headers(("location" = String)))))]
pub(super) async fn start_run(
    State(api): State<Api>,
) -> Result<(StatusCode, [(HeaderName, String); 1]), ApiError> {
    let id = api.worker.clone().start().await?;
    Ok((
        StatusCode::ACCEPTED,
        [(header::LOCATION, format!("/v1/runs/{id}"))],
    ))
}

/// One run.
#[utoipa::path(
    get, path = "/v1/runs/{id}", params(("id" = i64, Path)),
    responses((status = 200, body = Run))
)]
pub(super) async fn read_run(
    State(api): State<Api>,
    Path(id): Path<i64>,
) -> Result<Json<Run>, ApiError> {
    let run = postgres::read_run(&mut api.session().await?.connection, Some(id)).await?;
    run.map(|run| Json(run.into()))
        .ok_or_else(|| ApiError::not_found(format!("There is no run {id}")))
}

/// A pause of the maintenance.
#[derive(Deserialize, Serialize, ToSchema)]
pub(super) struct PauseOrder {
    reason: String,
    /// When it ends by itself.
    until: DateTime<Utc>,
}

/// Pauses the maintenance of all inboxes. Inserts go on.
#[utoipa::path(put, path = "/v1/pause", request_body = PauseOrder, responses((status = 200, body = PauseOrder)))]
pub(super) async fn pause(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Body(order): Body<PauseOrder>,
) -> Result<Json<PauseOrder>, ApiError> {
    let snapshot = api.snapshot().await?;
    let end = snapshot.partitions_end();
    if order.until <= clock::now() || end.is_some_and(|end| order.until >= end) {
        let limit = end.map(|end| format!(", and before the partitions run out at {end}"));
        return Err(ApiError::invalid(format!(
            "until must be in the future{}",
            limit.unwrap_or_default()
        )));
    }
    let act = actor.act(&order.reason);
    acts::pause(&mut api.session().await?.connection, order.until, &act).await?;
    finish(&api, Done::Yes, String::new).await?;
    Ok(Json(order))
}

/// Ends the pause.
#[utoipa::path(delete, path = "/v1/pause", responses((status = 204)))]
pub(super) async fn resume(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
) -> Result<StatusCode, ApiError> {
    let act = actor.act("");
    let done = acts::resume(&mut api.session().await?.connection, &act).await?;
    finish(&api, done, || "Maintenance is not paused".into()).await
}
