//! The state, the inboxes, their partitions and their messages.

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::{
    Api, ApiError,
    access::Actor,
    error::{Body, Path, Query},
};
use crate::{
    health::snapshot::{Inbox, PartitionView, Snapshot},
    inbox::Day,
    maintenance::acts::{self, Done},
};

/// A list.
#[derive(Serialize, ToSchema)]
pub(super) struct Items<T> {
    items: Vec<T>,
}

/// Why something is done.
#[derive(Deserialize, Serialize, ToSchema)]
pub(super) struct Reason {
    reason: String,
}

/// The state of everything.
#[utoipa::path(get, path = "/v1/status", responses((status = 200, body = Snapshot)))]
pub(super) async fn status(State(api): State<Api>) -> Result<Json<Arc<Snapshot>>, ApiError> {
    Ok(Json(api.snapshot().await?))
}

/// All inboxes.
#[utoipa::path(get, path = "/v1/inboxes", responses((status = 200, body = Items<Inbox>)))]
pub(super) async fn list(State(api): State<Api>) -> Result<Json<Items<Inbox>>, ApiError> {
    let items = api.snapshot().await?.inboxes.clone();
    Ok(Json(Items { items }))
}

/// One inbox.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}", params(("name" = String, Path)),
    responses((status = 200, body = Inbox))
)]
pub(super) async fn read(
    State(api): State<Api>,
    Path(name): Path<String>,
) -> Result<Json<Inbox>, ApiError> {
    let table = api.policy(&name)?.table.to_string();
    let snapshot = api.snapshot().await?;
    let inbox = snapshot.inboxes.iter().find(|inbox| inbox.name == table);
    inbox
        .cloned()
        .map(Json)
        .ok_or_else(|| ApiError::not_found(format!("Nothing is known of {table}")))
}

/// The partitions of an inbox, also the missing ones.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}/partitions", params(("name" = String, Path)),
    responses((status = 200, body = Items<PartitionView>))
)]
pub(super) async fn partitions(
    api: State<Api>,
    name: Path<String>,
) -> Result<Json<Items<PartitionView>>, ApiError> {
    let Json(inbox) = read(api, name).await?;
    Ok(Json(Items {
        items: inbox.partitions,
    }))
}

/// Keeps a day's partition until the hold is released.
#[utoipa::path(
    put, path = "/v1/inboxes/{name}/partitions/{day}/hold", params(("name" = String, Path), ("day" = String, Path)),
    request_body = Reason, responses((status = 200, body = Reason))
)]
pub(super) async fn hold(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, day)): Path<(String, Day)>,
    Body(reason): Body<Reason>,
) -> Result<Json<Reason>, ApiError> {
    let inbox = &api.policy(&name)?.table;
    let act = actor.act(&reason.reason);
    let done = acts::hold(&mut api.session().await?.connection, inbox, day, &act).await?;
    finish(&api, done, || format!("{inbox} has no partition for {day}")).await?;
    Ok(Json(reason))
}

/// Lets a day's partition be removed again.
#[utoipa::path(
    delete, path = "/v1/inboxes/{name}/partitions/{day}/hold", params(("name" = String, Path), ("day" = String, Path)),
    responses((status = 204))
)]
pub(super) async fn release_hold(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, day)): Path<(String, Day)>,
) -> Result<StatusCode, ApiError> {
    let inbox = &api.policy(&name)?.table;
    let act = actor.act("");
    let done = acts::release_hold(&mut api.session().await?.connection, inbox, day, &act).await?;
    finish(&api, done, || format!("{inbox} has no hold on {day}")).await
}

/// A message that was processed.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}/messages/{id}", params(("name" = String, Path), ("id" = Uuid, Path)),
    responses((status = 200, body = Object))
)]
pub(super) async fn find_message(
    State(api): State<Api>,
    Path((name, id)): Path<(String, Uuid)>,
) -> Result<Json<acts::RememberedMessage>, ApiError> {
    let inbox = &api.policy(&name)?.table;
    let message = acts::find_message(&mut api.session().await?.connection, inbox, id).await?;
    message
        .map(Json)
        .ok_or_else(|| ApiError::not_found(format!("{inbox} does not remember message {id}")))
}

/// Forgets a message, so that its next delivery is processed again.
#[utoipa::path(
    delete, path = "/v1/inboxes/{name}/messages/{id}",
    params(("name" = String, Path), ("id" = Uuid, Path), ("reason" = String, Query)),
    responses((status = 204))
)]
pub(super) async fn forget_message(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, id)): Path<(String, Uuid)>,
    Query(Reason { reason }): Query<Reason>,
) -> Result<StatusCode, ApiError> {
    let inbox = &api.policy(&name)?.table;
    let act = actor.act(&reason);
    let done = acts::forget_message(&mut api.session().await?.connection, inbox, id, &act).await?;
    finish(&api, done, || {
        format!("{inbox} does not remember message {id}")
    })
    .await
}

/// Answers an act. Whoever reads the state afterwards sees it.
pub(super) async fn finish(
    api: &Api,
    done: Done,
    missing: impl FnOnce() -> String,
) -> Result<StatusCode, ApiError> {
    match done {
        Done::Yes => {
            api.snapshots.refresh().await;
            Ok(StatusCode::NO_CONTENT)
        }
        Done::NotFound => Err(ApiError::not_found(missing())),
        Done::InProgress => Err(ApiError::conflict(
            "A transaction is processing this message now",
        )),
    }
}
