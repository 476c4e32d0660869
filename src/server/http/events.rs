//! The history.

use axum::{Json, extract::State};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Api, error::ApiError, extract::Query};
use crate::{
    inbox::QualifiedName,
    postgres::{
        Store,
        store::events::{Event, Selection},
    },
};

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
pub(super) struct Filter {
    /// Only the events of this inbox, and those of the whole database.
    #[param(value_type = Option<String>)]
    pub(super) inbox: Option<QualifiedName>,
    /// Only events with a smaller number.
    before: Option<i64>,
}

/// The history of problems, repairs, runs, policies and commands, newest first.
#[utoipa::path(get, path = "/v1/events", params(Filter), responses((status = 200, body = Events)))]
pub(super) async fn events(
    State(api): State<Api>,
    Query(Filter { inbox, before }): Query<Filter>,
) -> Result<Json<Events>, ApiError> {
    let selection = Selection {
        inbox,
        before,
        limit: EVENTS_PER_PAGE.into(),
    };
    let mut slot = api.connect().await?;
    let items = Store::open(&mut slot.session)
        .await?
        .events(&selection)
        .await?;
    let last = items.get(usize::from(EVENTS_PER_PAGE) - 1);
    Ok(Json(Events {
        next_cursor: last.map(|event| event.id),
        items,
    }))
}
