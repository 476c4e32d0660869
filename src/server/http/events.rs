//! The history.

use axum::Json;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{access::Authorized, error::Answer, extract::Query};
use crate::{commands::history, inbox::QualifiedName, postgres::Event};

const EVENTS_PER_PAGE: u8 = 100;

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
