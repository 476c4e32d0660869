//! The HTTP endpoints that show and change inboxes and their partitions.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Extension, Json, response::Response};
use serde::Serialize;
use utoipa::ToSchema;

use super::{
    access::Authorized,
    error::{ApiError, ApiResult},
    extract::{Body, Path, Query, ReasonQuery, RequestBody},
    result_text::{no_content, with_text},
};
use crate::service::{
    commands::{
        acknowledge, hold,
        partitions::DayOrTable,
        policy::{self, InboxPolicy},
        unmanage,
    },
    health::{InboxView, PartitionView, Snapshot, Status},
    inbox::{Identifier, Policy, QualifiedName, Settings},
    server::managed_database::{Databases, snapshots},
};

/// A response that contains a list of results.
#[derive(Serialize, ToSchema)]
pub(super) struct Items<T> {
    pub(super) items: Vec<T>,
}

/// A retention hold that has just been placed.
#[derive(Serialize, ToSchema)]
pub(super) struct Hold {
    /// If the day was on hold already and the request has no reason, the earlier one stays.
    reason: String,
    /// The reason of an earlier hold. It is present only if the new reason has replaced it.
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced_reason: Option<String>,
    /// Sentences about rows of the day that are not saved. Present only if there are any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    notes: Vec<String>,
}

impl RequestBody for Settings {
    const EXAMPLE: &str = r#"Send JSON such as {"retention": "30d"}"#;
}

/// Returns the result of the latest health check: the health status, problems and inboxes.
///
/// Without a token, `events` and the reasons for holds and pauses are empty, and errors that can
/// quote a stored value lack their text.
#[utoipa::path(get, path = "/v1/status", responses((status = 200, body = Snapshot)))]
pub(super) async fn status(database: Authorized) -> ApiResult<Json<Arc<Snapshot>>> {
    Ok(Json(database.snapshot().await?))
}

/// The health status of all databases.
#[derive(Serialize, ToSchema)]
pub(super) struct StatusOfAll {
    /// The worst health status of any database.
    status: Status,
    /// The result of the latest health check of each database, keyed by database name.
    #[schema(value_type = BTreeMap<String, Snapshot>)]
    databases: BTreeMap<String, Arc<Snapshot>>,
}

/// Returns the result of the latest health check of each database.
#[utoipa::path(get, path = "/v1/status", responses((status = 200, body = StatusOfAll)))]
pub(super) async fn status_of_all(
    Extension(databases): Extension<Databases>,
) -> ApiResult<Json<StatusOfAll>> {
    // This endpoint exists only if the databases have names.
    let databases: BTreeMap<_, _> = snapshots(&databases)
        .await?
        .into_iter()
        .filter_map(|(name, snapshot)| Some((name?, snapshot)))
        .collect();
    let problems = databases.values().flat_map(|snapshot| &snapshot.problems);
    let status = Status::of(problems);
    Ok(Json(StatusOfAll { status, databases }))
}

/// Lists all inboxes.
#[utoipa::path(get, path = "/v1/inboxes", responses((status = 200, body = Items<InboxView>)))]
pub(super) async fn list(database: Authorized) -> ApiResult<Json<Items<InboxView>>> {
    let items = database.snapshot().await?.inboxes.clone();
    Ok(Json(Items { items }))
}

/// Returns one inbox with its health status, settings and partitions.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}", params(("name" = String, Path)),
    responses((status = 200, body = InboxView))
)]
pub(super) async fn read(
    database: Authorized,
    Path(name): Path<QualifiedName>,
) -> ApiResult<Json<InboxView>> {
    let snapshot = database.snapshot().await?;
    match snapshot.inboxes.iter().find(|inbox| inbox.name == name) {
        Some(inbox) => Ok(Json(inbox.clone())),
        None if snapshot.stale => Err(ApiError::unavailable(format!(
            "The database cannot be read, so it is unknown whether {name} is an inbox"
        ))),
        None => Err(ApiError::not_found(format!(
            "There is no inbox named {name}"
        ))),
    }
}

/// Lists the partitions of an inbox, including those that are missing.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}/partitions", params(("name" = String, Path)),
    responses((status = 200, body = Items<PartitionView>))
)]
pub(super) async fn partitions(
    database: Authorized,
    name: Path<QualifiedName>,
) -> ApiResult<Json<Items<PartitionView>>> {
    let Json(inbox) = read(database, name).await?;
    Ok(Json(Items {
        items: inbox.partitions,
    }))
}

/// Places a retention hold on a day's partition, so that it is not removed when it expires.
///
/// The request fails if inboxd cannot begin to save the rows that leave the partition. The partition
/// is then kept all the same.
#[utoipa::path(
    put, path = "/v1/inboxes/{name}/partitions/{day}/hold",
    params(("name" = String, Path), ("day" = String, Path), ReasonQuery),
    responses((status = 200, body = Hold))
)]
pub(super) async fn hold_day(
    database: Authorized,
    Path((name, partition)): Path<(QualifiedName, DayOrTable)>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let mut context = database.command_context(Some(name), query.reason);
    let day = database.execute(partition.resolve(&mut context)).await?;
    let hold = database
        .execute_and_refresh(hold::hold(&context, day))
        .await?;
    let text = hold.to_string();
    let body = Hold {
        reason: hold.reason,
        replaced_reason: hold.replaced_reason,
        notes: hold.saving.notes,
    };
    Ok(with_text(text, Json(body)))
}

/// Releases the retention hold on a day's partition, so that it can be removed after it expires.
#[utoipa::path(
    delete, path = "/v1/inboxes/{name}/partitions/{day}/hold",
    params(("name" = String, Path), ("day" = String, Path), ReasonQuery), responses((status = 204))
)]
pub(super) async fn release_day(
    database: Authorized,
    Path((name, partition)): Path<(QualifiedName, DayOrTable)>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let mut context = database.command_context(Some(name), query.reason);
    let day = database.execute(partition.resolve(&mut context)).await?;
    let done = database
        .execute_and_refresh(hold::release(&context, day))
        .await?;
    Ok(no_content(done.text))
}

/// Acknowledges that a day's messages are lost, so that the loss is no longer reported.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/partitions/{day}/acknowledge",
    params(("name" = String, Path), ("day" = String, Path), ReasonQuery),
    responses((status = 204))
)]
pub(super) async fn acknowledge_day(
    database: Authorized,
    Path((name, partition)): Path<(QualifiedName, DayOrTable)>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let mut context = database.command_context(Some(name), query.reason);
    let day = database.execute(partition.resolve(&mut context)).await?;
    let done = database
        .execute_and_refresh(acknowledge::lost_partitions(&context, &[day]))
        .await?;
    Ok(no_content(done.text))
}

/// Clears the warning that messages were processed twice, or that they could not be counted.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/doubled/acknowledge",
    params(("name" = String, Path), ReasonQuery),
    responses((status = 204))
)]
pub(super) async fn acknowledge_doubled(
    database: Authorized,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let context = database.command_context(Some(name), query.reason);
    let done = database
        .execute_and_refresh(acknowledge::doubled_messages(&context))
        .await?;
    Ok(no_content(done.text))
}

/// Clears the warning that a change of the inbox's policy allows more data to be removed.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/policy/acknowledge",
    params(("name" = String, Path), ReasonQuery),
    responses((status = 204))
)]
pub(super) async fn acknowledge_policy(
    database: Authorized,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let context = database.command_context(Some(name), query.reason);
    let done = database
        .execute_and_refresh(acknowledge::policy_change(&context))
        .await?;
    Ok(no_content(done.text))
}

/// Clears the warning about a publication, by confirming that all of its readers ignore the inbox.
#[utoipa::path(
    post, path = "/v1/inboxes/{name}/publications/{publication}/acknowledge",
    params(("name" = String, Path), ("publication" = String, Path), ReasonQuery),
    responses((status = 204))
)]
pub(super) async fn acknowledge_publication(
    database: Authorized,
    Path((name, publication)): Path<(QualifiedName, Identifier)>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let context = database.command_context(Some(name), query.reason);
    let done = database
        .execute_and_refresh(acknowledge::publication(&context, &publication))
        .await?;
    Ok(no_content(done.text))
}

/// A policy, with what an operator should know about it.
#[derive(Serialize, ToSchema)]
#[schema(as = ChangedPolicy)] // Generated clients use this name.
pub(super) struct PolicyView {
    #[serde(flatten)]
    policy: Policy,
    /// How the service's configuration will override this policy at its next start, if it will.
    pending_change: Option<String>,
    /// What to know about the change, for example that the new policy keeps less data.
    warnings: Vec<String>,
    /// What a new retention period means for the ids that a UUIDv7 inbox accepts.
    accepted_ids: Option<String>,
}

impl From<InboxPolicy> for PolicyView {
    fn from(shown: InboxPolicy) -> Self {
        Self {
            warnings: shown.warnings(),
            pending_change: shown.pending_change,
            accepted_ids: shown.accepted_ids,
            policy: shown.policy,
        }
    }
}

/// Returns the stored policy of an inbox.
#[utoipa::path(
    get, path = "/v1/inboxes/{name}/policy", params(("name" = String, Path)),
    responses((status = 200, body = PolicyView))
)]
pub(super) async fn read_policy(
    database: Authorized,
    Path(name): Path<QualifiedName>,
) -> ApiResult<Json<PolicyView>> {
    let context = database.context_for(Some(name));
    let mut policies = database.execute(policy::show(&context)).await?;
    Ok(Json(policies.remove(0).into()))
}

/// Changes the settings given in the body, such as `{"retention": "30d"}`. Returns the new policy.
///
/// `keep_while` contains SQL, so this request can only remove it, by setting it to `""`. A setting
/// that is `null` stays as it is.
#[utoipa::path(
    patch, path = "/v1/inboxes/{name}/policy", params(("name" = String, Path), ReasonQuery),
    request_body(content = Settings, description = Settings::EXAMPLE),
    responses((status = 200, body = PolicyView))
)]
pub(super) async fn change_policy(
    database: Authorized,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
    Body(settings): Body<Settings>,
) -> ApiResult<Response> {
    // keep_while runs as the table's owner, so an HTTP token would allow arbitrary SQL.
    if settings.condition().is_some() {
        return Err(ApiError::invalid(
            "keep_while contains SQL, so it cannot be set through the HTTP API: use \
             `inboxd policy --keep-while` instead",
        ));
    }
    let context = database.command_context(Some(name), query.reason);
    let changed = database
        .execute_and_refresh(policy::change_one(&context, &settings))
        .await?;
    Ok(with_text(
        changed.to_string(),
        Json(PolicyView::from(changed)),
    ))
}

/// Stops maintaining an inbox. The table keeps its messages, and the history names each open
/// problem. A healthy inbox still detects duplicates. A UUIDv7 inbox rejects all inserts once its
/// partitions are used up: see its `runway_seconds`. If the inbox has been dropped, this also drops
/// its duplicate filter, sequence and functions.
#[utoipa::path(
    delete, path = "/v1/inboxes/{name}", params(("name" = String, Path), ReasonQuery),
    responses((status = 204))
)]
pub(super) async fn unmanage_inbox(
    database: Authorized,
    Path(name): Path<QualifiedName>,
    Query(query): Query<ReasonQuery>,
) -> ApiResult<Response> {
    let context = database.command_context(Some(name), query.reason);
    let unmanaged = database
        .execute_and_refresh(unmanage::unmanage(&context))
        .await?;
    Ok(no_content(unmanaged))
}
