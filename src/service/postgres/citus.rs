//! Support for Citus, which stores the rows of a distributed inbox on its worker nodes.
//!
//! 1. Citus cannot distribute a table with triggers, so a UUIDv7 inbox's partitions get none.
//! 2. Citus refuses a concurrent detach, and passes `lock_timeout` to its workers only on request.
//! 3. Citus cannot lock rows across shards, so the test insert has no stored row to repeat. Each
//!    health check reads from every shard instead.
//! 4. The coordinator's tables are empty, so sizes and row counts come from the workers.
//! 5. Citus forwards a whole multi-statement query with an `alter table` to the workers, and fails.
//! 6. Citus can distribute each new schema. inboxd's own schemas must stay local.
//! 7. With a foreign key to a reference table, Citus must change the shards one after the other.
//! 8. Citus cannot run a subquery without columns, so a query on an inbox says `select 1 from`.
//!
//! `connection/citus.rs` has the statements that each session adds for points 2, 5 and 6.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};
use serde::de::DeserializeOwned;

use super::{Role, Session, Sql, sql, sql_file};
use crate::name::quote;
use crate::service::{
    error::{Error, Result},
    inbox::{Citus, Identifier, Inbox, Parent, QualifiedName, first_uuid},
};

/// Without this limit, Citus would wait half a minute for a worker that does not respond.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);

/// The statement that must begin a transaction which changes the partitions of this inbox, if any.
/// With a foreign key to a reference table, Citus must change the shards one after the other.
pub(super) fn before_change_of_partitions_sql(table: &Parent) -> Option<Sql> {
    if !table.is_distributed() || table.related_tables.is_empty() {
        return None;
    }
    Some(sql!(
        "set local citus.multi_shard_modify_mode = 'sequential'"
    ))
}

/// The columns that an insert must name for Citus to find a shard. Each unique key contains them.
/// `None` if the inbox is not distributed.
pub(super) fn routing_columns(inbox: &Inbox) -> Option<Vec<Identifier>> {
    inbox.parent.is_distributed().then(|| inbox.key.names())
}

/// Returns whether Citus is installed, for a table that is about to be created.
///
/// Fails if Citus distributes the table's schema. The inbox would stay on the coordinator, away
/// from the consumers' tables, because its partitions are in another schema.
pub(crate) async fn check_new_table(session: &mut Session, table: &QualifiedName) -> Result<Citus> {
    if !session.backend.has_citus {
        return Ok(Citus::Absent);
    }
    let query = sql!(
        "select exists (select from pg_dist_schema where schemaid = to_regnamespace({schema}))",
        schema = quote(&table.schema)
    );
    match session.fetch_value(&Role::Login, query).await {
        Ok(true) => Err(Error::refused(
            format!(
                "Citus distributes the schema {}, so inboxd cannot create partitions in it",
                table.schema
            ),
            "Create the inbox in another schema, and distribute the inbox by a column. See \
             docs/scaling.md",
        )),
        // The query fails in a database without the extension, and before Citus 12. Neither can
        // distribute a schema.
        Ok(false) | Err(_) => Ok(Citus::Installed),
    }
}

/// Fails if a shard is unreachable. Citus must send a query for a range of ids to every shard.
pub(crate) async fn reach_all_shards(
    session: &mut Session,
    table: &Parent,
    now: DateTime<Utc>,
) -> Result<()> {
    if !table.is_distributed() {
        return Ok(());
    }
    let query = sql!(
        "select to_json(count(*)) from {inbox} where {id} >= {from} and {id} < {to}",
        inbox = table.name,
        id = table.range_column,
        from = first_uuid(now),
        to = first_uuid(now + TimeDelta::milliseconds(1)),
    );
    let role = Role::owner_or_login(&table.owner);
    session
        .fetch_json::<u64>(&role, query, WORKER_TIMEOUT)
        .await
        .map_err(|error| error.context("read from every shard"))?;
    Ok(())
}

/// Returns the statistics of each partition. The list is empty after any error, such as a worker
/// that does not respond.
pub(super) async fn statistics<T: DeserializeOwned>(
    session: &mut Session,
    table: &Parent,
) -> Vec<T> {
    let query = sql!(
        "select json_agg(sizes) from ({partitions}) as sizes",
        partitions = sql!(sql_file!("citus/shards"), inbox = table.oid)
    );
    let role = Role::owner_or_login(&table.owner);
    // Errors are ignored here, because `reach_all_shards` reports an unreachable worker.
    session
        .fetch_json(&role, query, WORKER_TIMEOUT)
        .await
        .unwrap_or_default()
}
