//! The state, the inboxes and their partitions.

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    Api,
    access::Actor,
    error::ApiError,
    extract::{Body, Path, Query, ReasonQuery},
};
use crate::{
    commands::{self, acknowledge, hold, policy},
    health::{
        Snapshot,
        snapshot::{InboxView, PartitionView},
    },
    inbox::{Day, Identifier, Policy, QualifiedName, Settings},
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
        .ok_or_else(|| ApiError::not_found(format!("There is no inbox {name}")))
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
    params(("name" = String, Path), ("day" = String, Path), ReasonQuery), responses((status = 204))
)]
pub(super) async fn release_day(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, day)): Path<(QualifiedName, Day)>,
    Query(query): Query<ReasonQuery>,
) -> Result<StatusCode, ApiError> {
    let (mut slot, inbox) = api.inbox(&name).await?;
    hold::release(&mut slot.session, &inbox, day, &actor.audit(&query.reason)).await?;
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}

/// Accepts that the messages of a day are lost.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/partitions/{day}/acknowledge",
    params(("name" = String, Path), ("day" = String, Path)),
    request_body = Reason, responses((status = 204))
)]
pub(super) async fn acknowledge_day(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, day)): Path<(QualifiedName, Day)>,
    Body(body): Body<Reason>,
) -> Result<StatusCode, ApiError> {
    let (mut slot, inbox) = api.inbox(&name).await?;
    let audit = actor.audit(&body.reason);
    acknowledge::acknowledge(&mut slot.session, &inbox, &[day], &audit).await?;
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}

/// Accepts that the readers of a publication cope with the inbox, which ends the warning.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/publications/{publication}/acknowledge",
    params(("name" = String, Path), ("publication" = String, Path)),
    request_body = Reason, responses((status = 204))
)]
pub(super) async fn acknowledge_publication(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path((name, publication)): Path<(QualifiedName, String)>,
    Body(body): Body<Reason>,
) -> Result<StatusCode, ApiError> {
    let (mut slot, inbox) = api.inbox(&name).await?;
    let (publication, audit) = (Identifier(publication), actor.audit(&body.reason));
    acknowledge::acknowledge_publication(&mut slot.session, inbox, &publication, &audit).await?;
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}

/// Changes the settings in the body, such as `{"retention": "30d"}`, and returns the policy.
#[utoipa::path(
    patch, path = "/v1/inboxes/{name}/policy", params(("name" = String, Path), ReasonQuery),
    request_body = Object, responses((status = 200, body = Object))
)]
pub(super) async fn change_policy(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
    Body(settings): Body<Settings>,
) -> Result<Json<Policy>, ApiError> {
    // A token must not be enough to run any SQL as the owner.
    if settings
        .keep_while
        .as_ref()
        .is_some_and(|condition| !condition.is_empty())
    {
        return Err(ApiError::invalid(
            "keep_while is SQL: set it with `inboxd run --keep-while`",
        ));
    }
    if settings.partition_by.is_some() || settings.partition_schema.is_some() {
        return Err(ApiError::invalid(
            "partition_by and partition_schema are for new inboxes",
        ));
    }
    let (mut slot, audit) = (api.connect().await?, actor.audit(&query.reason));
    let policy = policy::change(&mut slot.session, &name, settings, &audit).await?;
    api.snapshots.refresh().await;
    Ok(Json(policy))
}

/// Stops managing an inbox. Its table, its messages and its guard stay.
#[utoipa::path(
    delete, path = "/v1/inboxes/{name}", params(("name" = String, Path), ReasonQuery),
    responses((status = 204))
)]
pub(super) async fn unmanage(
    State(api): State<Api>,
    Extension(actor): Extension<Actor>,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> Result<StatusCode, ApiError> {
    let (mut slot, audit) = (api.connect().await?, actor.audit(&query.reason));
    commands::unmanage::unmanage(&mut slot.session, &api.replica, Some(&name), &audit).await?;
    // The session holds the run lock, and the refresh may need a run.
    drop(slot);
    api.snapshots.refresh().await;
    Ok(StatusCode::NO_CONTENT)
}
