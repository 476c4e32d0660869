//! Step: reattaches a detached partition that must stay: it is within its retention or on hold, or
//! maintenance was paused during its removal.
//!
//! The step locks only the detached table exclusively, and fails at once if that table is in use.

use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Target,
    postgres::{
        History, Part, Properties, Role, Session, Sql, WaitsFor,
        ddl::{lock_limits, partitions},
        guard::{Guard, attachments},
        scan_limit, sql,
        store::doubled,
    },
};

/// The properties of this step. Its event depends on who has detached the partition.
pub(crate) fn properties(inbox: &Inbox, target: &Target) -> Properties {
    // If inboxd detached the partition itself, reattaching it is routine and not a repair.
    let is_routine = inbox
        .partitions
        .iter()
        .any(|partition| partition.name == target.partition && partition.is_removing());
    let history = if is_routine {
        History::Routine
    } else {
        History::Repair
    };

    Properties {
        retries: 4,
        waits_for: WaitsFor::Users,
        // Checking the bounds does read the partition. But its duplicates are accepted until it is
        // attached, so the step must not wait for a long slot, or back off for hours.
        reads_whole_partitions: false,
        history,
    }
}

/// Attaches the partition. Its rows may have bypassed the guard, so if it has any, the same
/// transaction discards the filter and requests a count of doubled messages.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let mut statements = lock_limits::lock_if_unused_sql(&target.partition);

    // A damaged guard must not be saved. Its repair follows, and deals with the rows.
    let is_guard_intact = inbox.guard.is_some() && inbox.guard_defects().next().is_none();
    let record = if is_guard_intact && has_rows(session, inbox, target).await? {
        let mut guard = Guard::load(session, inbox.name()).await?;
        guard.state.filter = None;
        statements.extend(guard.save_sql());
        statements.push(doubled::request_count_sql(inbox));
        Some(attachments::record_partition_sql(inbox, &target.partition))
    } else {
        record_if_empty_sql(inbox, target)
    };
    execute_and_attach(session, inbox, target, statements, record).await
}

async fn has_rows(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<bool> {
    let query = sql!(
        "select to_json(exists (select from {partition}))",
        partition = target.partition
    );
    let role = Role::owner(&inbox.parent.owner);
    let limit = scan_limit::of_inbox(session, inbox).await?;
    session.fetch_json(&role, query, limit).await
}

/// Records the attachment of an empty partition. `None` if the inbox can keep no such record.
pub(super) fn record_if_empty_sql(inbox: &Inbox, target: &Target) -> Option<Sql> {
    let can_record = inbox.parent.can_record_attachments();
    can_record.then(|| attachments::record_if_empty_sql(inbox, &target.partition))
}

/// Executes `statements`, attaches the partition and executes `record`, all in one transaction.
pub(super) async fn execute_and_attach(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target,
    mut statements: Vec<Sql>,
    record: Option<Sql>,
) -> Result<()> {
    // An attach locks the default partition exclusively, which could abort a dump.
    if let Some(default) = inbox.parent.default_partition() {
        statements.push(lock_limits::yield_to_dump_sql(&default.name, inbox.name()));
    }

    // A check constraint that matches the bounds lets the attach skip its scan of the rows.
    let partition = &target.partition;
    let within = partitions::within_sql(target.range, inbox);
    statements.extend([
        sql!(
            "alter table {partition} add constraint inboxd_bounds check ({within})",
            partition,
            within
        ),
        partitions::attach_sql(target, inbox),
        sql!(
            "alter table {partition} drop constraint inboxd_bounds",
            partition
        ),
    ]);
    statements.extend(record);
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
