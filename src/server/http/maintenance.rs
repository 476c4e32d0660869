//! The plan, the runs, repairs and the pause.

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderName, StatusCode, header},
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    Api,
    access::Actor,
    error::ApiError,
    extract::{Body, Path, Query, ReasonQuery},
};
use crate::{
    commands::{
        self,
        preview::{PlannedStep, preview},
    },
    health::RunView,
    inbox::QualifiedName,
    plan::MAX_FORECAST_DAYS,
    postgres::{
        Store,
        store::{events, pause::Pause},
    },
};

const RUNS_PER_PAGE: u8 = 50;

/// What runs will do.
#[derive(Serialize, ToSchema)]
pub(super) struct Plan {
    #[schema(value_type = Vec<Object>)]
    steps: Vec<PlannedStep>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Horizon {
    /// How many days to look ahead, up to 366.
    #[serde(default)]
    days: u16,
}

/// What a run would do now, or within some days.
#[utoipa::path(get, path = "/v1/plan", params(Horizon), responses((status = 200, body = Plan)))]
pub(super) async fn plan(
    State(api): State<Api>,
    Query(Horizon { days }): Query<Horizon>,
) -> Result<Json<Plan>, ApiError> {
    if days > MAX_FORECAST_DAYS {
        return Err(ApiError::invalid(format!(
            "days: use 0 to {MAX_FORECAST_DAYS}"
        )));
    }
    let (slot, observation) = api.observe().await?;
    // A long forecast must not occupy a thread that maintenance needs. It keeps the slot, which
    // limits the number of forecasts.
    let forecast = tokio::task::spawn_blocking(move || (preview(&observation, days, None), slot));
    let (steps, _) = forecast
        .await
        .map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(Json(Plan { steps }))
}

/// A page of runs.
#[derive(Serialize, ToSchema)]
pub(super) struct Runs {
    items: Vec<RunView>,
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
    let runs = Store::open(&mut api.connect().await?.session)
        .await?
        .runs(before, RUNS_PER_PAGE.into())
        .await?;
    let is_full = runs.len() == usize::from(RUNS_PER_PAGE);
    Ok(Json(Runs {
        next_cursor: runs.last().filter(|_| is_full).map(|run| run.id),
        items: runs.into_iter().map(RunView::from).collect(),
    }))
}

/// Starts a run. If one works already, that one is returned.
#[utoipa::path(post, path = "/v1/runs", responses((status = 202, headers(("location" = String)))))]
pub(super) async fn start_run(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
) -> Result<Started, ApiError> {
    let id = api.worker.clone().request().await?;
    let event = events::command(&actor.audit(""), None, &format!("start run {id}"));
    Store::open(&mut api.connect().await?.session)
        .await?
        .write(vec![event])
        .await?;
    Ok(started(id))
}

/// Installs the guard of an inbox again, and starts a run that builds its filter from all days.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/repair", params(("name" = String, Path), ReasonQuery),
    responses((status = 202, headers(("location" = String))))
)]
pub(super) async fn repair(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> Result<Started, ApiError> {
    let (mut slot, audit) = (api.connect().await?, actor.audit(&query.reason));
    commands::repair::repair(&mut slot.session, &api.replica, Some(&name), &audit).await?;
    // The session holds the run lock.
    drop(slot);
    Ok(started(api.worker.clone().request().await?))
}

type Started = (StatusCode, [(HeaderName, String); 1]);

fn started(run: i64) -> Started {
    let location = format!("/v1/runs/{run}");
    (StatusCode::ACCEPTED, [(header::LOCATION, location)])
}

/// One run.
#[utoipa::path(
    get, path = "/v1/runs/{id}", params(("id" = i64, Path)),
    responses((status = 200, body = RunView))
)]
pub(super) async fn read_run(
    State(api): State<Api>,
    Path(id): Path<i64>,
) -> Result<Json<RunView>, ApiError> {
    let run = Store::open(&mut api.connect().await?.session)
        .await?
        .run(id)
        .await?;
    run.map(|run| Json(run.into()))
        .ok_or_else(|| ApiError::not_found(format!("There is no run {id}")))
}

/// Pauses the maintenance of all inboxes. Inserts go on.
#[utoipa::path(
    put, path = "/v1/pause", request_body = Pause, responses((status = 200, body = Pause))
)]
pub(super) async fn pause(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Body(pause): Body<Pause>,
) -> Result<Json<Pause>, ApiError> {
    let (mut slot, observation) = api.observe().await?;
    let audit = actor.audit(&pause.reason);
    commands::pause::pause(&mut slot.session, &observation, pause.until, &audit).await?;
    api.snapshots.refresh().await;
    Ok(Json(pause))
}

/// Ends the pause.
#[utoipa::path(delete, path = "/v1/pause", params(ReasonQuery), responses((status = 204)))]
pub(super) async fn resume(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Query(query): Query<ReasonQuery>,
) -> Result<StatusCode, ApiError> {
    let audit = actor.audit(&query.reason);
    if !commands::pause::resume(&mut api.connect().await?.session, &audit).await? {
        return Err(ApiError::not_found("Maintenance is not paused"));
    }
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}
