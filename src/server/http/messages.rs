//! Finds and forgets a message, by the key of its own table.

use axum::{Extension, Json, extract::State, http::StatusCode};

use super::{access::Actor, error::ApiError, extract::Query, inboxes::Items};
use crate::{
    commands::message, inbox::QualifiedName, postgres::messages::Message,
    server::managed_database::ManagedDatabase,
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
    State(database): State<ManagedDatabase>,
    Query(query): Query<Pairs>,
) -> Result<Json<Items<Message>>, ApiError> {
    let context = database.context.clone().limited_to(inbox(&query)?);
    let items = database
        .request(message::find(&context, &values(&query, "key")))
        .await?;
    Ok(Json(Items { items }))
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
    State(database): State<ManagedDatabase>,
    Extension(actor): Extension<Actor>,
    Query(query): Query<Pairs>,
) -> Result<StatusCode, ApiError> {
    let reason = values(&query, "reason").pop();
    let reason = reason.ok_or_else(|| ApiError::invalid("Add a reason"))?;
    let context = database.context(inbox(&query)?, actor.audit(reason));
    database
        .change(message::forget(&context, &values(&query, "key")))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn inbox(query: &Pairs) -> Result<Option<QualifiedName>, ApiError> {
    let name = values(query, "inbox")
        .pop()
        .map(|name| name.parse::<QualifiedName>());
    name.transpose()
        .map_err(|error| ApiError::invalid(error.to_string()))
}

pub(super) fn values(query: &Pairs, name: &str) -> Vec<String> {
    query
        .iter()
        .filter(|(key, _)| key == name)
        .map(|(_, value)| value.clone())
        .collect()
}
