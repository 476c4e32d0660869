//! The endpoints for the plan, the runs, repairs, the pause and the history.

use axum::{
    Json,
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    access::Authorized,
    error::{ApiError, ApiResult},
    extract::{Body, OptionalBody, Path, Query, ReasonQuery, RequestBody},
    inboxes::Items,
    result_text::{no_content, with_text},
};
use crate::service::{
    commands::{
        history,
        pause::{self, Paused},
        preview::{self, Plan},
        repair, runs,
    },
    inbox::QualifiedName,
    parse,
    plan::MAX_FORECAST_DAYS,
    postgres::{Event, RunRecord},
};

const EVENTS_PER_PAGE: u8 = 100;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Horizon {
    /// The number of days to look ahead, from 0 to 366.
    #[serde(default, deserialize_with = "parse::days")]
    days: u16,
}

/// Lists the steps that maintenance would take now, or within the next `days` days.
#[utoipa::path(get, path = "/v1/plan", params(Horizon), responses((status = 200, body = Plan)))]
pub(super) async fn plan(
    database: Authorized,
    Query(Horizon { days }): Query<Horizon>,
) -> ApiResult<Json<Plan>> {
    if days > MAX_FORECAST_DAYS {
        return Err(ApiError::invalid(format!(
            "The query parameter `days` must be between 0 and {MAX_FORECAST_DAYS}, but is {days}"
        )));
    }

    let mut plan = database
        .execute(preview::preview(&database.context, Some(days)))
        .await?;
    if database.is_anonymous
        && let Some(pause) = &mut plan.paused
    {
        pause.reason.clear();
    }
    Ok(Json(plan))
}

/// Lists the last 50 maintenance runs that had something to do, newest first.
#[utoipa::path(
    get, path = "/v1/runs",
    responses((status = 200, body = Items<RunRecord>))
)]
pub(super) async fn runs(database: Authorized) -> ApiResult<Json<Items<RunRecord>>> {
    let items = database.execute(runs::latest(&database.context)).await?;
    Ok(Json(Items { items }))
}

/// A request to start a maintenance run.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RunRequest {
    /// The run removes no partition but these, even if others are due. Such a request never joins
    /// another run. If one is in progress and does not end soon, the response is 409.
    #[schema(value_type = Option<Vec<String>>)]
    remove_only: Option<Vec<QualifiedName>>,
}

impl RequestBody for RunRequest {
    const EXAMPLE: &str =
        r#"Send no body, or JSON such as {"remove_only": ["inboxd_partitions.inbox_2027_01_31"]}"#;
}

/// Starts a maintenance run, unless one is in progress. The `Location` header points to the run.
#[utoipa::path(
    post, path = "/v1/runs", params(ReasonQuery),
    request_body(content = RunRequest, description = RunRequest::EXAMPLE),
    responses((status = 202, headers(("location" = String))))
)]
pub(super) async fn start_run(
    database: Authorized,
    Query(query): Query<ReasonQuery>,
    OptionalBody(body): OptionalBody<RunRequest>,
) -> ApiResult<RunStarted> {
    let context = database.command_context(None, query.reason);
    let id = database.start_run(body.remove_only).await?;
    database.execute(runs::record_start(&context, id)).await?;
    Ok(RunStarted::new(&database, id))
}

/// Reinstalls an inbox's guard trigger, and rebuilds its duplicate filter in a maintenance run.
///
/// The guard trigger checks each insert for a duplicate in other partitions. The duplicate filter
/// is a table of key hashes that speeds up this check. The `Location` header points to the run.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/repair", params(("name" = String, Path), ReasonQuery),
    responses((status = 202, headers(("location" = String))))
)]
pub(super) async fn repair(
    database: Authorized,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<RunStarted> {
    let context = database.command_context(Some(name), query.reason);
    database.execute(repair::repair(&context)).await?;
    let id = database.start_run(None).await?;
    Ok(RunStarted::new(&database, id))
}

/// The response 202, whose `Location` header points to a run that has begun.
pub(super) struct RunStarted {
    location: String,
}

impl RunStarted {
    fn new(database: &Authorized, run: i64) -> Self {
        Self {
            location: format!("{}/v1/runs/{run}", database.path_prefix()),
        }
    }
}

impl IntoResponse for RunStarted {
    fn into_response(self) -> Response {
        (StatusCode::ACCEPTED, [(header::LOCATION, self.location)]).into_response()
    }
}

#[derive(Deserialize)]
pub(super) struct ById {
    #[serde(deserialize_with = "parse::id")]
    pub(super) id: i64,
}

/// Returns one maintenance run with its steps.
#[utoipa::path(
    get, path = "/v1/runs/{id}", params(("id" = i64, Path)),
    responses((status = 200, body = RunRecord))
)]
pub(super) async fn read_run(
    database: Authorized,
    Path(ById { id }): Path<ById>,
) -> ApiResult<Response> {
    let report = database.execute(runs::find(&database.context, id)).await?;
    Ok(with_text(report.to_string(), Json(report.run)))
}

/// A request to pause maintenance.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PauseRequest {
    /// The time at which maintenance resumes automatically.
    until: DateTime<Utc>,
}

impl RequestBody for PauseRequest {
    const EXAMPLE: &str = r#"Send JSON such as {"until": "2027-01-31T18:00:00Z"}"#;
}

/// Pauses the maintenance of all inboxes, without waiting for an active run to end.
#[utoipa::path(
    put, path = "/v1/pause", params(ReasonQuery),
    request_body(content = PauseRequest, description = PauseRequest::EXAMPLE),
    responses((status = 200, body = Paused))
)]
pub(super) async fn pause(
    database: Authorized,
    Query(query): Query<ReasonQuery>,
    Body(body): Body<PauseRequest>,
) -> ApiResult<Response> {
    let context = database.command_context(None, query.reason);
    let paused = database
        .execute_and_refresh(pause::pause(&context, |_now| body.until))
        .await?;
    Ok(with_text(paused.to_string(), Json(paused)))
}

/// Resumes maintenance after a pause.
#[utoipa::path(delete, path = "/v1/pause", params(ReasonQuery), responses((status = 204)))]
pub(super) async fn resume(
    database: Authorized,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let context = database.command_context(None, query.reason);
    let was_paused = database
        .execute_and_refresh(pause::resume(&context))
        .await?;
    if !was_paused {
        return Err(ApiError::not_found("Maintenance is not paused"));
    }
    Ok(no_content(pause::HAS_RESUMED))
}

/// One page of history events.
#[derive(Serialize, ToSchema)]
pub(super) struct Events {
    pub(super) items: Vec<Event>,
    /// Pass this value as the parameter `before` to get the next page. Null on the last page.
    pub(super) next_cursor: Option<i64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct EventQuery {
    /// Return only the events of this inbox, and those that concern the whole database.
    #[param(value_type = Option<String>)]
    pub(super) inbox: Option<QualifiedName>,
    /// Return only events whose id is smaller than this value.
    #[serde(default, deserialize_with = "parse::id")]
    before: Option<i64>,
}

/// Lists past problems, repairs, maintenance runs, policy changes and commands, newest first.
#[utoipa::path(
    get, path = "/v1/events", params(EventQuery),
    responses((status = 200, body = Events))
)]
pub(super) async fn events(
    database: Authorized,
    Query(EventQuery { inbox, before }): Query<EventQuery>,
) -> ApiResult<Json<Events>> {
    let context = database.context_for(inbox);
    let items = database
        .execute(history::events(&context, before, EVENTS_PER_PAGE.into()))
        .await?;

    let is_full_page = items.len() == usize::from(EVENTS_PER_PAGE);
    let next_cursor = match items.last() {
        Some(oldest) if is_full_page => Some(oldest.id),
        Some(_) | None => None,
    };
    Ok(Json(Events { items, next_cursor }))
}
