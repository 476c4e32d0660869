//! Takes table locks so that no insert waits longer than 100 ms.
//!
//! Inserts queue behind a session that waits for a strong lock, even before it has that lock. So
//! such a wait is cut off after 80 ms, and the caller tries again. The operator can choose another
//! limit with `schedule.lock_timeout`.

use std::time::Duration;

use crate::service::{
    error::Result,
    inbox::{Inbox, Parent, QualifiedName},
    postgres::{
        Part, Role, Script, Session, Sql, ToSql, citus, scan_limit, script::LOCK_TIMEOUT, sql,
        sql_file,
    },
};

/// The longest wait for a lock that blocks inserts. It leaves 20 ms of their 100 ms for the work.
pub(crate) const SHORT_LOCK_TIMEOUT: Duration = Duration::from_millis(80);

/// The longest wait for a lock that blocks inserts, in this process.
pub(crate) fn short_timeout(inbox: &Inbox) -> Duration {
    inbox.lock_timeout.unwrap_or(SHORT_LOCK_TIMEOUT)
}

/// The lock modes that block inserts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    /// Blocks writers.
    ShareRowExclusive,
    /// Blocks readers too.
    AccessExclusive,
}

impl ToSql for LockMode {
    fn to_sql(&self) -> Sql {
        match self {
            Self::ShareRowExclusive => sql!("share row exclusive"),
            Self::AccessExclusive => sql!("access exclusive"),
        }
    }
}

/// Locks a table and its partitions. Inserts wait up to [`short_timeout`], plus the rest of the
/// transaction. A weaker lock first cancels any autovacuum, without blocking inserts.
pub(crate) fn lock_briefly_sql(inbox: &Inbox, table: &QualifiedName, mode: LockMode) -> Vec<Sql> {
    vec![
        sql!("lock table {table} in share update exclusive mode", table),
        // The lock lasts until the commit ends, so the commit must not wait for a standby.
        sql!("set local synchronous_commit = off"),
        sql!(
            "set local statement_timeout = {timeout}",
            timeout = short_timeout(inbox)
        ),
        sql!("lock table {table} in {mode} mode", table, mode),
        // The short timeout is only for the wait above, not for the work under the lock.
        sql!("set local statement_timeout = {LOCK_TIMEOUT}", LOCK_TIMEOUT),
        // Inserts are waiting from here on, so give up quickly on any further lock.
        sql!("set local lock_timeout = '5ms'"),
    ]
}

/// Locks a distributed inbox on all nodes before a detach, within one short timeout. The detach
/// itself would wait for each shard in turn, while inserts queue on the coordinator.
pub(crate) fn lock_before_detach_sql(inbox: &Inbox) -> Vec<Sql> {
    if inbox.parent.is_distributed() {
        lock_briefly_sql(inbox, inbox.name(), LockMode::AccessExclusive)
    } else {
        Vec::new()
    }
}

/// Locks a table exclusively, or fails if it is in use. A weaker lock first cancels any autovacuum.
pub(crate) fn lock_if_unused_sql(table: &QualifiedName) -> Vec<Sql> {
    vec![
        sql!("lock table {table} in share update exclusive mode", table),
        sql!("lock table {table} in access exclusive mode nowait", table),
    ]
}

/// Drops a table, or fails at once if a dump or any other session uses it.
pub(crate) fn drop_table_sql(table: &QualifiedName) -> Vec<Sql> {
    let mut statements = lock_if_unused_sql(table);
    statements.push(sql!("drop table {table}", table));
    statements
}

/// Returns a statement that fails during a dump, which a wait for an exclusive lock could abort.
pub(crate) fn yield_to_dump_sql(table: &QualifiedName, inbox: &QualifiedName) -> Sql {
    sql!(
        sql_file!("partitions/yield_to_dump"),
        table = table.quoted(),
        inbox = inbox.quoted()
    )
}

/// Runs DDL on an inbox or its partitions as its owner, and waits at most [`lock_timeout`] for each
/// lock. The statement timeout is long, because checking `keep_while` or reattaching a partition
/// reads all of that partition's rows.
pub(crate) async fn execute(session: &mut Session, inbox: &Inbox, mut part: Part) -> Result<()> {
    let table = &inbox.parent;
    if let Part::Transaction(statements) = &mut part
        && let Some(first) = citus::before_change_of_partitions_sql(table)
    {
        statements.insert(0, first);
    }
    let limit = scan_limit::of_inbox(session, inbox).await?;
    let script = Script::new(Role::owner(&table.owner), vec![part])
        .with_timeouts(lock_timeout(inbox), limit);
    session.execute(&script).await
}

/// Returns how long a change of the partitions may wait for each lock. Other sessions queue behind
/// each lock until the last one is granted, so the short timeout is divided among the locks.
fn lock_timeout(inbox: &Inbox) -> Duration {
    match blocking_locks(&inbox.parent) {
        // No lock blocks inserts, so the short limit is not needed.
        0 => LOCK_TIMEOUT.max(short_timeout(inbox)),
        // A timeout of zero would mean no limit.
        locks => (short_timeout(inbox) / locks).max(Duration::from_millis(1)),
    }
}

/// The number of locks with which a change of the partitions can block inserts. An attach or detach
/// locks the tables linked by foreign keys and any default partition. A plain detach locks the
/// inbox too.
pub(crate) fn blocking_locks(table: &Parent) -> u32 {
    let locks_inbox = table.default_partition().is_some() || needs_plain_detach(table);
    let locks = table.related_tables.len() + usize::from(locks_inbox);
    u32::try_from(locks).unwrap_or(u32::MAX)
}

/// Whether a detach must lock the whole inbox instead of running concurrently. Citus refuses a
/// concurrent detach. We also avoid one if a check constraint calls user-defined code, because that
/// detach cannot be confined to the owner's rights, and the code could gain ours.
pub(crate) fn needs_plain_detach(table: &Parent) -> bool {
    table.is_distributed()
        || table
            .partition_relations
            .iter()
            .any(|partition| partition.has_check_with_foreign_code)
}
