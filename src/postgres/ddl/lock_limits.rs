//! Takes table locks so that no insert waits longer than 100 ms.
//!
//! Inserts queue behind a session that waits for a strong lock, even before it has that lock. So
//! such a wait is cut off after 80 ms, and the caller tries again.

use std::time::Duration;

use crate::{
    error::Result,
    inbox::QualifiedName,
    inspect::Parent,
    postgres::{
        Part, Role, Script, Session, Sql,
        script::{LOCK_TIMEOUT, SCAN_TIMEOUT},
        sql, sql_file,
    },
};

/// For a lock that other sessions queue behind. With the work itself, they wait up to 100 ms.
pub(crate) const SHORT_LOCK_TIMEOUT: Duration = Duration::from_millis(80);

/// Locks a table that inserts use, with its partitions. Inserts wait up to 80 ms, and then for the
/// rest of the transaction. The first lock makes autovacuum give way, and blocks no insert.
pub(crate) fn lock_briefly(table: &QualifiedName, mode: &'static str) -> Vec<Sql> {
    vec![
        sql!("lock table {table} in share update exclusive mode", table),
        sql!("set local synchronous_commit = off"),
        sql!(
            "set local statement_timeout = {SHORT_LOCK_TIMEOUT}",
            SHORT_LOCK_TIMEOUT
        ),
        sql!(
            "lock table {table} in {mode} mode",
            table,
            mode = sql!(mode)
        ),
        sql!("set local statement_timeout = {LOCK_TIMEOUT}", LOCK_TIMEOUT),
        sql!("set local lock_timeout = '5ms'"),
    ]
}

/// Takes an exclusive lock without queueing for it. The first lock makes autovacuum give way.
pub(crate) fn lock_if_unused(table: &QualifiedName) -> Vec<Sql> {
    vec![
        sql!("lock table {table} in share update exclusive mode", table),
        sql!("lock table {table} in access exclusive mode nowait", table),
    ]
}

/// Drops a table, or fails at once if a dump or any other session uses it.
pub(crate) fn drop_table(table: &QualifiedName) -> Vec<Sql> {
    [
        lock_if_unused(table),
        vec![sql!("drop table {table}", table)],
    ]
    .concat()
}

pub(crate) fn yield_to_dump(table: &QualifiedName, inbox: &QualifiedName) -> Sql {
    sql!(
        sql_file!("partitions/yield_to_dump"),
        table = table.quoted(),
        inbox = inbox.quoted()
    )
}

/// Executes statements that change the partitions of an inbox, as its owner. They may take long,
/// because `keep_while` and the attach of a detached day read all rows of that day.
pub(crate) async fn execute(session: &mut Session, table: &Parent, part: Part) -> Result<()> {
    // Attaching or detaching a day locks the tables at the other end of foreign keys, a default
    // partition, and with a plain detach the inbox. Other sessions queue behind each of these locks
    // until the last one is granted, so the waits share the limit.
    let locks_inbox = table.default_partition().is_some() || needs_plain_detach(table);
    let lock_timeout = match u32::try_from(table.related_tables.len() + usize::from(locks_inbox)) {
        Ok(0) | Err(_) => LOCK_TIMEOUT,
        Ok(locks) => (SHORT_LOCK_TIMEOUT / locks).max(Duration::from_millis(1)),
    };
    let script = Script::new(Role::owner(&table.owner), vec![part]);
    session
        .execute(&script.with_timeouts(lock_timeout, SCAN_TIMEOUT))
        .await
}

/// Whether a detach cannot be concurrent, and so locks the whole inbox. Citus refuses a concurrent
/// one. It also evaluates the partition's checks, and cannot be confined to the owner's rights, so it
/// is not used if a check calls another role's code.
pub(crate) fn needs_plain_detach(table: &Parent) -> bool {
    table.is_distributed()
        || table
            .partitions
            .iter()
            .any(|day| day.has_check_with_foreign_code)
}
