//! Finds and forgets a message, by the key of its own table.

use axum::{Extension, Json, extract::State, http::StatusCode};

use super::{Api, access::Actor, error::ApiError, extract::Query, inboxes::Items};
use crate::{
    commands::message::{self, Search},
    inbox::QualifiedName,
    postgres::messages::Message,
};

/// A query in which a name may be repeated.
pub(super) type Pairs = Vec<(String, String)>;

/// Finds a message in all inboxes, or in one. Repeat `key` for each column of the key.
#[utoipa::path(
    get, path = "/v1/messages",
    params(("key" = Vec<String>, Query), ("inbox" = Option<String>, Query)),
    responses((status = 200, body = Items<Message>))
)]
pub(super) async fn find_message(
    State(api): State<Api>,
    Query(query): Query<Pairs>,
) -> Result<Json<Items<Message>>, ApiError> {
    let search = search(&query)?;
    let (mut slot, observation) = api.observe().await?;
    Ok(Json(Items {
        items: message::find(&mut slot.session, observation, &search).await?,
    }))
}

/// Forgets a message, so that its next delivery is processed again.
#[utoipa::path(
    delete, path = "/v1/messages",
    params(
        ("key" = Vec<String>, Query), ("inbox" = Option<String>, Query), ("reason" = String, Query)
    ),
    responses((status = 204))
)]
pub(super) async fn forget_message(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Query(query): Query<Pairs>,
) -> Result<StatusCode, ApiError> {
    let search = search(&query)?;
    let reason = values(&query, "reason")
        .pop()
        .ok_or_else(|| ApiError::invalid("Add a reason"))?;
    let (mut slot, observation) = api.observe().await?;
    let audit = actor.audit(&reason);
    message::forget(&mut slot.session, observation, &search, &audit).await?;
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn search(query: &Pairs) -> Result<Search, ApiError> {
    let inbox = values(query, "inbox")
        .pop()
        .map(|name| name.parse::<QualifiedName>())
        .transpose()
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    Ok(Search {
        key: values(query, "key"),
        inbox,
    })
}

fn values(query: &Pairs, name: &str) -> Vec<String> {
    query
        .iter()
        .filter(|(key, _)| key == name)
        .map(|(_, value)| value.clone())
        .collect()
}
