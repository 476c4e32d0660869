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
        .collect()
}

/// Sessions of consumers that wait for one that is not a consumer's, each with its blocker. Empty
/// if there is none.
///
/// Consumers are the sessions with the application name `consumer`.
pub(crate) async fn blocked(database: &Database) -> sqlx::Result<String> {
    let query = "
        select coalesce(string_agg(waiting.query || ' waits for ' || blocker.query, '; '), '')
        from pg_stat_activity as waiting
        join pg_stat_activity as blocker on blocker.pid = any(pg_blocking_pids(waiting.pid))
        where waiting.application_name = 'consumer' and blocker.application_name <> 'consumer'
          and blocker.query !~ '^autovacuum: .* pg_(catalog|toast)'";
    sqlx::query_scalar(query).fetch_one(&database.pool).await
}
