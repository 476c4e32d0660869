//! The endpoints for the plan, the runs, repairs, the pause and the history.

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
    inboxes::Items,
};
use crate::{
    commands::{
        history, pause,
        preview::{self, PlannedStep},
        repair,
    },
    inbox::QualifiedName,
    plan::MAX_FORECAST_DAYS,
    postgres::{Event, Pause, RunRecord},
};

const EVENTS_PER_PAGE: u8 = 100;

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

/// The last 50 runs that had something to do, newest first.
#[utoipa::path(get, path = "/v1/runs", responses((status = 200, body = Items<RunRecord>)))]
pub(super) async fn runs(database: Authorized) -> Answer<Json<Items<RunRecord>>> {
    let items = database.request(history::runs(&database.context)).await?;
    Ok(Json(Items { items }))
}

/// Starts a run. If one works already, that one is returned.
#[utoipa::path(post, path = "/v1/runs", responses((status = 202, headers(("location" = String)))))]
pub(super) async fn start_run(database: Authorized) -> Answer<Started> {
    let id = database.runs.request().await?;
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
    Ok(started(database.runs.request().await?))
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

/// A page of events.
#[derive(Serialize, ToSchema)]
pub(super) struct Events {
    pub(super) items: Vec<Event>,
    /// The value of `before` for the next page; `None` on the last one.
    pub(super) next_cursor: Option<i64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct EventQuery {
    /// Only the events of this inbox, and those of the whole database.
    #[param(value_type = Option<String>)]
    pub(super) inbox: Option<QualifiedName>,
    /// Only events with a smaller number.
    before: Option<i64>,
}

/// The history of problems, repairs, runs, policies and commands, newest first.
#[utoipa::path(get, path = "/v1/events", params(EventQuery), responses((status = 200, body = Events)))]
pub(super) async fn events(
    database: Authorized,
    Query(EventQuery { inbox, before }): Query<EventQuery>,
) -> Answer<Json<Events>> {
    let context = database.context(inbox, "");
    let items = database
        .request(history::events(&context, before, EVENTS_PER_PAGE.into()))
        .await?;
    let next_cursor = items
        .get(usize::from(EVENTS_PER_PAGE) - 1)
        .map(|event| event.id);
    Ok(Json(Events { items, next_cursor }))
}
