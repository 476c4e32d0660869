//! The partitions of an inbox, and the consumers that wait for a lock.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};

use super::Database;

/// The upper bound of each partition.
pub(crate) async fn partitions(database: &Database) -> BTreeMap<String, DateTime<Utc>> {
    let query = r"
        select relname::text,
            substring(pg_get_expr(relpartbound, oid) from $$TO \('([^']*)'$$)::timestamptz
        from pg_class join pg_inherits on oid = inhrelid where inhparent = 'inbox'::regclass";
    sqlx::query_as(query)
        .fetch_all(&database.pool)
        .await
        .unwrap()
        .into_iter()
        // A partition that is dropped during the query has no bound.
        .filter_map(|(name, end): (_, Option<_>)| Some((name, end?)))
        .collect()
}

/// The statements of other sessions that consumers wait for.
///
/// Consumers are the sessions with the application name `consumer`.
pub(crate) async fn blockers(database: &Database) -> sqlx::Result<Vec<String>> {
    let query = "
        select blocker.query
        from pg_stat_activity as waiting
        join pg_locks as wanted on wanted.pid = waiting.pid and not wanted.granted
        join pg_stat_activity as blocker on blocker.pid = any(pg_blocking_pids(waiting.pid))
        where waiting.application_name = 'consumer' and blocker.application_name <> 'consumer'
          and blocker.query !~ '^autovacuum: .* pg_(catalog|toast)'
          -- Two locks last only for an instant: that for adding pages to a table, and that with
          -- which the guard raises its sequence, which it also does for the test insert.
          and wanted.locktype <> 'extend'
          and not (wanted.locktype = 'advisory' and wanted.objsubid = 2
              and blocker.query ~ '-- test_insert:')
          -- A new filter is in use a moment before the commit releases its lock. Only a
          -- transaction that has ended holds an exclusive lock without having an id.
          and not (blocker.backend_xid is null and exists (
              select from pg_locks where pid = blocker.pid and granted
                  and locktype = 'relation' and mode = 'AccessExclusiveLock'))";
    let mut found = sqlx::query_scalar(query).fetch_all(&database.pool).await?;
    // The server reads the statements before the locks, so a blocker may have begun another one.
    if !found.is_empty() {
        let again: Vec<String> = sqlx::query_scalar(query).fetch_all(&database.pool).await?;
        found.retain(|statement| again.contains(statement));
    }
    Ok(found)
}
