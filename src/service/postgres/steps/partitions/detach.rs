//! Steps: detaches an expired partition, and finalizes a detach that was interrupted.
//!
//! A concurrent detach waits for the transactions that use the inbox, and blocks no insert.

use crate::service::{
    error::Result,
    inbox::{Inbox, QualifiedName, marker},
    plan::Target,
    postgres::{
        History, Part, Properties, Session, Sql, WaitsFor,
        advisory_locks::PAUSE_LOCK,
        ddl::{keep_while, lock_limits},
        sql, sql_file,
        store::{partitions, pause},
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    // No retries: a timeout may leave the detach pending, and then only `finalize` can finish it.
    retries: 0,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

pub(crate) const FINALIZE: Properties = Properties {
    retries: 1,
    waits_for: WaitsFor::Snapshots,
    reads_whole_partitions: false,
    history: History::Routine,
};

/// Whether a partition is expected to be attached when its removal is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expected {
    Attached,
    Detached,
}

/// Checks that the partition may still be removed, records that its removal has begun, and detaches
/// it.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let parent = &inbox.parent;
    let partition = &target.partition;

    // The checks commit first, because a concurrent detach cannot run in a transaction.
    let mut checks = vec![lock_limits::yield_to_dump_sql(partition, &parent.name)];
    checks.extend(check_removal_sql(partition, inbox, Expected::Attached));
    checks.push(fail_if_referenced_sql(partition));
    checks.push(partitions::begin_removal_sql(inbox, partition));
    // The check of `keep_while` reads the whole partition.
    let checks = Part::Transaction(checks);
    lock_limits::execute(&mut session.yielding_to_migrations(), inbox, checks).await?;

    let detach = detach_sql(inbox, target);
    let part = if lock_limits::needs_plain_detach(parent) {
        let mut statements = lock_limits::lock_before_detach_sql(inbox);
        statements.push(detach);
        Part::Transaction(statements)
    } else {
        Part::Standalone(sql!("{detach} concurrently", detach))
    };
    lock_limits::execute(session, inbox, part).await
}

/// Returns a statement that fails if a foreign key references the partition. Such a key can have
/// been added since the plan was made.
fn fail_if_referenced_sql(partition: &QualifiedName) -> Sql {
    sql!(
        "do $body$ begin
           if exists (
             select from pg_constraint
             where confrelid = {partition}::regclass and conrelid <> confrelid
           ) then
             raise 'a foreign key references %', {partition}::regclass;
           end if;
         end $body$",
        partition = partition.quoted()
    )
}

/// Finishes an interrupted detach.
pub(crate) async fn finalize(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let mut statements = lock_limits::lock_if_unused_sql(&target.partition);
    statements.push(limit_finalize_wait_sql(inbox, target));
    statements.push(sql!(
        "{detach} finalize",
        detach = detach_sql(inbox, target)
    ));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}

/// Returns the statement that shortens the timeout of `finalize` if inserts could queue behind it.
///
/// `finalize` locks the partition, and then waits for all older snapshots. Inserts that still see
/// the partition would wait for that lock.
fn limit_finalize_wait_sql(inbox: &Inbox, target: &Target) -> Sql {
    // Every insert searches a partition that the filter does not cover, and could be blocked.
    let is_covered = inbox
        .filter()
        .is_some_and(|filter| filter.covers_all_of(target.range));
    let is_searched = inbox.guard.is_some() && !is_covered;
    sql!(
        "select set_config('statement_timeout', {timeout}::text, true)
         from pg_inherits, pg_stat_activity as activity
         where pg_inherits.inhrelid = {partition}::regclass
           and activity.datname = current_database()
           and activity.pid <> pg_backend_pid() and activity.backend_xmin is not null
           and (age(activity.backend_xmin) >= age(pg_inherits.xmin) or {is_searched})",
        timeout = lock_limits::short_timeout(inbox),
        partition = target.partition.quoted(),
        is_searched,
    )
}

fn detach_sql(inbox: &Inbox, target: &Target) -> Sql {
    sql!(
        "alter table {inbox} detach partition {partition}",
        inbox = inbox.name(),
        partition = target.partition,
    )
}

/// Returns statements that fail if a row matches `keep_while`, or if a hold, a pause or a policy
/// change came after the plan was made. They run before the detach, and again before the drop.
pub(super) fn check_removal_sql(
    partition: &QualifiedName,
    inbox: &Inbox,
    expected: Expected,
) -> Vec<Sql> {
    let removable_comment = inbox
        .partitions
        .iter()
        .find(|it| it.name == *partition && it.marker.is_some() && !it.is_held())
        .and_then(|it| it.comment.as_deref());
    // The comment can spell the same policy differently. Another one is stored by an earlier step.
    let policy = match &inbox.parent.policy_comment {
        Some(comment) if inbox.is_policy_stored() => comment.clone(),
        Some(_) | None => marker::encode(&inbox.stored),
    };
    let mut statements = keep_while::fail_if_kept_sql(inbox, partition);
    statements.push(sql!(
        sql_file!("partitions/check_removal"),
        partition,
        partition_name = partition.quoted(),
        inbox_name = inbox.name().quoted(),
        removable_comment,
        policy,
        pause_lock = PAUSE_LOCK,
        resumed = pause::RESUMED,
        is_attached = expected == Expected::Attached,
    ));
    statements
}
