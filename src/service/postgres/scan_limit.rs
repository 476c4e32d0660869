//! The time limit of statements that read whole partitions. It grows with their size, so that no
//! inbox is too large to be maintained, and still ends a statement that hangs.

use std::time::Duration;

use serde::de::DeserializeOwned;

use super::{Role, Session, Sql, catalog::statistics};
use crate::service::{
    error::Result,
    inbox::{Inbox, Parent},
};

/// The limit for a table without rows.
const BASE: Duration = Duration::from_mins(15);

/// This is about a hundredth of what a slow cloud disk reads. The margin is for sorting, for the
/// pauses of a filter's build or of a vacuum, and for the server's other work.
const SLOWEST_BYTES_PER_SECOND: u64 = 1_000_000;

/// PostgreSQL accepts no `statement_timeout` of 25 days or more.
pub(crate) const LONGEST: Duration = Duration::from_hours(24 * 24);

/// The limit for a statement that may read all of a table, including its partitions.
pub(crate) async fn of_table(session: &mut Session, table: &Parent) -> Result<Duration> {
    of_parts(session, table, vec![table.oid]).await
}

/// The limit for a statement that may read any partition of an inbox, attached or detached.
pub(crate) async fn of_inbox(session: &mut Session, inbox: &Inbox) -> Result<Duration> {
    let partitions = inbox
        .partitions
        .iter()
        .map(|partition| partition.oid)
        .collect();
    of_parts(session, &inbox.parent, partitions).await
}

/// Runs a query that may read all of a table, as the table's owner, and parses its JSON value.
pub(crate) async fn fetch_json<T: DeserializeOwned>(
    session: &mut Session,
    table: &Parent,
    query: Sql,
) -> Result<T> {
    let limit = of_table(session, table).await?;
    session
        .fetch_json(&Role::owner(&table.owner), query, limit)
        .await
}

async fn of_parts(session: &mut Session, table: &Parent, parts: Vec<u32>) -> Result<Duration> {
    // The rows of a distributed table are on other servers, so its size is not known here.
    if table.is_distributed() {
        return Ok(LONGEST);
    }
    let bytes = statistics::total_bytes(session, parts).await?;
    Ok(for_bytes(bytes))
}

fn for_bytes(bytes: u64) -> Duration {
    (BASE + Duration::from_secs(bytes / SLOWEST_BYTES_PER_SECOND)).min(LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_grows_with_the_size_as_far_as_postgresql_accepts() {
        assert_eq!(for_bytes(0), BASE);
        assert_eq!(for_bytes(36_000_000_000), BASE + Duration::from_hours(10));
        assert!(i32::try_from(for_bytes(u64::MAX).as_millis()).is_ok());
    }
}
