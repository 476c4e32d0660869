//! The plan, the runs, repairs and the pause.

use axum::{
    Json,
    http::{HeaderName, StatusCode, header},
};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    access::Authorized,
    error::{Answer, ApiError},
    extract::{Body, Path, Query, ReasonQuery},
};
use crate::{
    commands::{
        history, pause,
        preview::{self, PlannedStep},
        repair,
    },
    inbox::QualifiedName,
    plan::MAX_FORECAST_DAYS,
    postgres::{Pause, RunRecord},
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
    database: Authorized,
    Query(Horizon { days }): Query<Horizon>,
) -> Answer<Json<Plan>> {
    if days > MAX_FORECAST_DAYS {
        return Err(ApiError::invalid(format!(
            "days: use 0 to {MAX_FORECAST_DAYS}"
        )));
    }
    let steps = database
        .request(preview::preview(&database.context, days))
        .await?;
    Ok(Json(Plan { steps }))
}

/// A page of runs.
#[derive(Serialize, ToSchema)]
pub(super) struct RunList {
    items: Vec<RunRecord>,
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
#[utoipa::path(get, path = "/v1/runs", params(Cursor), responses((status = 200, body = RunList)))]
pub(super) async fn runs(
    database: Authorized,
    Query(Cursor { before }): Query<Cursor>,
) -> Answer<Json<RunList>> {
    let items = history::runs(&database.context, before, RUNS_PER_PAGE.into());
    let items = database.request(items).await?;
    let next_cursor = items.get(usize::from(RUNS_PER_PAGE) - 1).map(|run| run.id);
    Ok(Json(RunList { items, next_cursor }))
}

/// Starts a run. If one works already, that one is returned.
#[utoipa::path(post, path = "/v1/runs", responses((status = 202, headers(("location" = String)))))]
pub(super) async fn start_run(database: Authorized) -> Answer<Started> {
    let id = database.runs.clone().request().await?;
    let context = database.context(None, "");
    database
        .request(history::record(&context, format!("start run {id}")))
        .await?;
    Ok(started(id))
}

/// Installs the guard of an inbox again, and starts a run that builds its filter from all days.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/repair", params(("name" = String, Path), ReasonQuery),
    responses((status = 202, headers(("location" = String))))
)]
pub(super) async fn repair(
    database: Authorized,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> Answer<Started> {
    let context = database.context(Some(name), query.reason);
    database.request(repair::repair(&context)).await?;
    Ok(started(database.runs.clone().request().await?))
}

type Started = (StatusCode, [(HeaderName, String); 1]);

fn started(run: i64) -> Started {
    let location = format!("/v1/runs/{run}");
    (StatusCode::ACCEPTED, [(header::LOCATION, location)])
}

/// One run.
#[utoipa::path(
    get, path = "/v1/runs/{id}", params(("id" = i64, Path)),
    responses((status = 200, body = RunRecord))
)]
pub(super) async fn read_run(database: Authorized, Path(id): Path<i64>) -> Answer<Json<RunRecord>> {
    Ok(Json(
        database
            .request(history::run(&database.context, id))
            .await?,
    ))
}

/// Pauses the maintenance of all inboxes. Inserts go on.
#[utoipa::path(
    put, path = "/v1/pause", request_body = Pause, responses((status = 200, body = Pause))
)]
pub(super) async fn pause(database: Authorized, Body(pause): Body<Pause>) -> Answer<Json<Pause>> {
    let context = database.context(None, &pause.reason);
    database
        .change(pause::pause(&context, |_| pause.until))
        .await?;
    Ok(Json(pause))
}

/// Ends the pause.
#[utoipa::path(delete, path = "/v1/pause", params(ReasonQuery), responses((status = 204)))]
pub(super) async fn resume(
    database: Authorized,
    Query(query): Query<ReasonQuery>,
) -> Answer<StatusCode> {
    let context = database.context(None, query.reason);
    if !database.change(pause::resume(&context)).await? {
        return Err(ApiError::not_found("Maintenance is not paused"));
    }
    Ok(StatusCode::NO_CONTENT)
}
