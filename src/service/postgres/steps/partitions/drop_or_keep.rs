//! Steps: drops a detached, expired partition, or stops managing it if `on_expiry = "keep"` or
//! somebody has renamed it. Its saved rows are dropped or kept with it.
//!
//! Both steps lock only those two tables, and fail at once if any other session uses them.

use super::{
    attach,
    detach::{self, Expected},
};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::{Inbox, Partition},
    plan::Target,
    postgres::{
        History, Part, Properties, Session, Sql, WaitsFor,
        ddl::{comments, lock_limits, saved_rows, triggers},
        store::partitions,
    },
};

pub(crate) const DROP: Properties = Properties {
    retries: 1,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Summary("dropped"),
};

/// The history gives the reason for keeping a partition, unless the policy keeps them all.
pub(crate) fn properties_of_keep(inbox: &Inbox, target: &Target) -> Properties {
    let mut partitions = inbox.partitions.iter();
    let verb = if partitions.any(|it| it.name == target.partition && it.is_renamed) {
        "detached and kept the renamed or moved partition"
    } else {
        "detached and kept"
    };
    Properties {
        history: History::Summary(verb),
        ..DROP
    }
}

pub(crate) async fn drop_partition(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target,
) -> Result<()> {
    let mut statements = lock_limits::drop_table_sql(&target.partition);
    if let Some(partition) = with_saved_rows(inbox, target) {
        // An undo drops a partition whose messages it has moved, and which have not expired.
        if !inbox.is_pinned() {
            statements.extend(saved_rows::drop_table_sql(inbox, partition));
        }
        statements.push(saved_rows::drop_unused_function_sql(inbox));
    }
    statements.push(partitions::delete_sql(inbox, &target.partition));
    check_and_remove(session, inbox, target, statements).await
}

/// Stops managing a detached partition: removes inboxd's trigger and comment, and leaves the rows.
pub(crate) async fn keep_partition(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target,
) -> Result<()> {
    let table = &target.partition;
    let mut statements = lock_limits::lock_if_unused_sql(table);
    // A distributed table has no triggers, and Citus refuses even `drop trigger if exists` on it.
    if !inbox.parent.is_distributed() {
        statements.push(triggers::drop_change_trigger_sql(table));
        statements.extend(saved_rows::drop_trigger_sql(inbox, table));
    }
    if let Some(saved) = with_saved_rows(inbox, target).and_then(|it| it.saved_rows.as_ref()) {
        statements.extend(saved_rows::give_up_sql(&saved.table));
    }
    statements.push(comments::unmark_sql(table));
    check_and_remove(session, inbox, target, statements).await
}

/// The partition of a step, if it has saved rows.
fn with_saved_rows<'a>(inbox: &'a Inbox, target: &Target) -> Option<&'a Partition> {
    let mut partitions = inbox.partitions.iter();
    partitions.find(|it| it.name == target.partition && it.saved_rows.is_some())
}

/// Checks again that the partition may be removed, and executes `removal` in the same transaction.
/// If a row matches `keep_while`, it reattaches the partition and still returns that error.
async fn check_and_remove(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target,
    removal: Vec<Sql>,
) -> Result<()> {
    let mut statements = detach::check_removal_sql(&target.partition, inbox, Expected::Detached);
    statements.extend(removal);
    let result = lock_limits::execute(session, inbox, Part::Transaction(statements)).await;

    // A row began to match `keep_while` during the detach. Reattach, so that workers can find it.
    if let Err(error) = &result
        && error.kind == ErrorKind::UnfinishedWork
    {
        attach::apply(session, inbox, target).await?;
    }
    result
}
