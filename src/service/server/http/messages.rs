//! The HTTP endpoints that look up a processed message by its key, and delete its record.

use axum::{Json, http::StatusCode};

use super::{
    access::Authorized,
    error::{Answer, ApiError},
    extract::Query,
    inboxes::Items,
};
use crate::service::{commands::message, inbox::QualifiedName, postgres::messages::Message};

/// The parameters of a query string, as a list, because `key` may occur several times.
pub(super) type Pairs = Vec<(String, String)>;

/// Finds a message in one inbox or in all. Give one `key` parameter for each column of the key.
#[utoipa::path(
    get, path = "/v1/messages",
    params(("key" = Vec<String>, Query), ("inbox" = Option<String>, Query)),
    responses((status = 200, body = Items<Message>))
)]
pub(super) async fn find_message(
    database: Authorized,
    Query(query): Query<Pairs>,
) -> Answer<Json<Items<Message>>> {
    let context = database.context(inbox(&query)?, "");
    let items = database
        .request(message::find(&context, &values(&query, "key")))
        .await?;
    Ok(Json(Items { items }))
}

/// Deletes a message from the inbox, so that its next delivery is processed again.
#[utoipa::path(
    delete, path = "/v1/messages",
    params(
        ("key" = Vec<String>, Query), ("inbox" = Option<String>, Query), ("reason" = String, Query)
    ),
    responses((status = 204))
)]
pub(super) async fn forget_message(
    database: Authorized,
    Query(query): Query<Pairs>,
) -> Answer<StatusCode> {
    let reason = values(&query, "reason").pop();
    let reason = reason.ok_or_else(|| ApiError::invalid("Add a reason"))?;
    let context = database.context(inbox(&query)?, reason);
    database
        .change(message::forget(&context, &values(&query, "key")))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn inbox(query: &Pairs) -> Answer<Option<QualifiedName>> {
    let name = values(query, "inbox")
        .pop()
        .map(|name| name.parse::<QualifiedName>());
    name.transpose()
        .map_err(|error| ApiError::invalid(error.to_string()))
}

pub(super) fn values(query: &Pairs, name: &str) -> Vec<String> {
    let named = query.iter().filter(|(key, _)| key == name);
    named.map(|(_, value)| value.clone()).collect()
}
