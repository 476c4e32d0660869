//! The statements on single rows of an inbox.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{DbError, Role, Session, Sql, script::STATEMENT_TIMEOUT, sql};
use crate::inbox::{Inbox, PartitionBy, QualifiedName, Range, first_uuid};

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Message {
    pub(crate) processed_at: DateTime<Utc>,
    pub(crate) topic: String,
    pub(crate) partition: QualifiedName,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Deletion {
    Deleted,
    NotFound,
    InProgress,
}

/// The id of the row that every partition has. The guard makes duplicates conflict with it.
pub(super) fn own_id(partition_by: PartitionBy, range: Range) -> Uuid {
    match partition_by {
        PartitionBy::ProcessedAt => Uuid::max(),
        PartitionBy::MessageId => range.from.instant().map_or(Uuid::nil(), first_uuid),
    }
}

/// Inserts the row that the partition of this range already has.
pub(crate) fn insert_own_row(
    inbox: &QualifiedName,
    partition_by: PartitionBy,
    range: Range,
) -> Sql {
    sql!(
        "insert into {inbox} (message_id, topic) values ({id}, 'inboxd') on conflict do nothing",
        inbox,
        id = own_id(partition_by, range),
    )
}

pub(crate) async fn find(
    session: &mut Session,
    inbox: &Inbox,
    id: Uuid,
) -> Result<Option<Message>, DbError> {
    let query = sql!(
        "select processed_at, topic, tableoid::regclass as partition
         from {inbox} where message_id = {id}",
        inbox = inbox.name(),
        id,
    );
    session
        .fetch_one(&Role::owner_or_login(&inbox.table.owner), query)
        .await
}

/// Deletes a message under the guard's lock. `event` is inserted along with it.
pub(crate) async fn delete(
    session: &mut Session,
    inbox: &Inbox,
    id: Uuid,
    event: Sql,
) -> Result<Deletion, DbError> {
    let statement = sql!(
        "with lock as materialized (
           select pg_try_advisory_xact_lock(uuid_hash_extended({id}, {seed})) is not false as is_ours
         ), deleted as (
           delete from {inbox} where message_id = {id} and (select is_ours from lock) returning 1
         ), event as ({event} from deleted limit 1)
         select to_json(case
           when not is_ours then 'in_progress'
           when exists (select from deleted) then 'deleted'
           else 'not_found'
         end) from lock",
        inbox = inbox.name(),
        seed = inbox.guard.as_ref().map(|guard| guard.seed),
        id,
        event,
    );
    session
        .fetch_json(
            &Role::owner_or_login(&inbox.table.owner),
            statement,
            STATEMENT_TIMEOUT,
        )
        .await
}
