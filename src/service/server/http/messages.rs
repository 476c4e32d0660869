//! The HTTP endpoints that look up a processed message by its key, and delete its record.

use axum::{Json, response::Response};
use serde::Deserialize;

use super::{
    access::Authorized,
    error::{ApiError, ApiResult},
    extract::Query,
    inboxes::Items,
    result_text::no_content,
};
use crate::service::{commands::message, inbox::QualifiedName, postgres::messages::Message};

/// The parameters of a query string. They are kept as a list, because `key` may occur repeatedly.
#[derive(Deserialize)]
#[serde(transparent)]
pub(super) struct MessageQuery(Vec<(String, String)>);

impl MessageQuery {
    /// The values of the key's columns, in their order.
    pub(super) fn key(&self) -> Vec<String> {
        self.values_of("key").map(str::to_owned).collect()
    }

    /// The last `inbox` parameter, if there is one. Fails if it is not a valid table name.
    pub(super) fn inbox(&self) -> ApiResult<Option<QualifiedName>> {
        let Some(name) = self.values_of("inbox").last() else {
            return Ok(None);
        };
        match name.parse::<QualifiedName>() {
            Ok(name) => Ok(Some(name)),
            Err(error) => Err(ApiError::invalid(error.to_string())),
        }
    }

    /// Removes empty values from the end. The search form has fields for the longest key of any
    /// inbox, and a shorter key leaves the last ones empty.
    pub(super) fn drop_trailing_empty_values(&mut self) {
        while self.0.last().is_some_and(|(_, value)| value.is_empty()) {
            self.0.pop();
        }
    }

    fn values_of(&self, wanted: &str) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(move |(name, _)| name == wanted)
            .map(|(_, value)| value.as_str())
    }
}

/// Finds a message in one inbox or in all inboxes. Pass `key` once for each message key column.
#[utoipa::path(
    get, path = "/v1/messages",
    params(("key" = Vec<String>, Query), ("inbox" = Option<String>, Query)),
    responses((status = 200, body = Items<Message>))
)]
pub(super) async fn find_message(
    database: Authorized,
    Query(query): Query<MessageQuery>,
) -> ApiResult<Json<Items<Message>>> {
    let context = database.context_for(query.inbox()?);
    let key = query.key();
    let items = database.execute(message::find(&context, &key)).await?;
    Ok(Json(Items { items }))
}

/// Deletes a message from the inbox, so that it is processed again if it is redelivered.
#[utoipa::path(
    delete, path = "/v1/messages",
    params(
        ("key" = Vec<String>, Query), ("inbox" = Option<String>, Query), ("reason" = String, Query)
    ),
    responses((status = 204))
)]
pub(super) async fn forget_message(
    database: Authorized,
    Query(query): Query<MessageQuery>,
) -> ApiResult<Response> {
    let reason = query.values_of("reason").last().unwrap_or_default();
    let context = database.command_context(query.inbox()?, reason);
    let key = query.key();
    let forgotten = database
        .execute_and_refresh(message::forget(&context, &key))
        .await?;
    Ok(no_content(forgotten))
}
