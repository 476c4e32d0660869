//! The state, the inboxes and their partitions.

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    Api, ApiError,
    access::Actor,
    error::{Body, Path},
};
use crate::{
    health::snapshot::{InboxView, PartitionView, Snapshot},
    inbox::{Day, QualifiedName},
    maintenance::hold,
};

/// A list.
#[derive(Serialize, ToSchema)]
pub(super) struct Items<T> {
    pub(super) items: Vec<T>,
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
#[utoipa::path(get, path = "/v1/inboxes", responses((status = 200, body = Items<InboxView>)))]
pub(super) async fn list(State(api): State<Api>) -> Result<Json<Items<InboxView>>, ApiError> {
    let items = api.snapshot().await?.inboxes.clone();
    Ok(Json(Items { items }))
}

/// One inbox.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}", params(("name" = String, Path)),
    responses((status = 200, body = InboxView))
)]
pub(super) async fn read(
    State(api): State<Api>,
    Path(name): Path<QualifiedName>,
) -> Result<Json<InboxView>, ApiError> {
    let snapshot = api.snapshot().await?;
    let inbox = snapshot.inboxes.iter().find(|inbox| inbox.name == name);
    inbox
        .cloned()
        .map(Json)
        .ok_or_else(|| ApiError::not_found(format!("{name} is not an inbox")))
}

/// The partitions of an inbox, also the missing ones.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}/partitions", params(("name" = String, Path)),
    responses((status = 200, body = Items<PartitionView>))
)]
pub(super) async fn partitions(
    api: State<Api>,
    name: Path<QualifiedName>,
) -> Result<Json<Items<PartitionView>>, ApiError> {
    let Json(inbox) = read(api, name).await?;
    Ok(Json(Items {
        items: inbox.partitions,
    }))
}

/// Keeps a day's partition until the hold is released.
#[utoipa::path(
    put, path = "/v1/inboxes/{name}/partitions/{day}/hold",
    params(("name" = String, Path), ("day" = String, Path)),
    request_body = Reason, responses((status = 200, body = Reason))
)]
pub(super) async fn hold_day(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, day)): Path<(QualifiedName, Day)>,
    Body(body): Body<Reason>,
) -> Result<Json<Reason>, ApiError> {
    let (mut slot, inbox) = api.inbox(&name).await?;
    hold::hold(&mut slot.session, &inbox, day, &actor.audit(&body.reason)).await?;
    api.snapshots.refresh().await;
    Ok(Json(body))
}

/// Lets a day's partition be removed again.
#[utoipa::path(
    delete, path = "/v1/inboxes/{name}/partitions/{day}/hold",
    params(("name" = String, Path), ("day" = String, Path)), responses((status = 204))
)]
pub(super) async fn release_day(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, day)): Path<(QualifiedName, Day)>,
) -> Result<StatusCode, ApiError> {
    let (mut slot, inbox) = api.inbox(&name).await?;
    hold::release(&mut slot.session, &inbox, day, &actor.audit("")).await?;
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}
