//! All that is different on Citus, which keeps the rows of a distributed inbox on its workers.
//!
//! 1. It distributes no table that has a trigger, so the days of a UUIDv7 inbox get none.
//! 2. It refuses a concurrent detach.
//! 3. It locks no rows across shards, so the test insert has no row. Each check reads from every
//!    shard instead.
//! 4. The coordinator's tables are empty, so sizes and row counts come from the workers.
//! 5. It sends the whole message that has an `alter table` to the workers, where that fails.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};
use serde::de::DeserializeOwned;

use super::{Role, Session, sql, sql_file};
use crate::{
    error::Result,
    inbox::first_uuid,
    inspect::{Citus, Parent},
};

/// Citus itself waits half a minute for a silent worker.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of a table that is about to be created.
pub(crate) fn of_new_table(session: &Session) -> Citus {
    if session.backend.has_citus {
        Citus::Installed
    } else {
        Citus::Absent
    }
}

/// Reads the ids of one millisecond from every shard. A range of ids excludes no shard.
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
    let count = session
        .fetch_json::<u64>(&role, query, WORKER_TIMEOUT)
        .await;
    count
        .map(drop)
        .map_err(|error| error.context("read from every shard"))
}

/// The statistics of each day. Empty unless all workers have answered.
pub(super) async fn statistics<T: DeserializeOwned>(
    session: &mut Session,
    table: &Parent,
) -> Vec<T> {
    let query = sql!(
        "select json_agg(day) from ({days}) as day",
        days = sql!(sql_file!("citus/shards"), inbox = table.oid)
    );
    let role = Role::owner_or_login(&table.owner);
    // A worker that is away is reported by `reach_all_shards`.
    session
        .fetch_json(&role, query, WORKER_TIMEOUT)
        .await
        .unwrap_or_default()
}
