//! Step: reattaches a detached partition that must stay: it is within its retention or on hold, or
//! maintenance was paused during its removal.
//!
//! The step locks only the detached table exclusively, and fails at once if that table is in use.

use crate::service::{
    error::Result,
    inbox::Inbox,
    plan::Target,
    postgres::{
        History, Part, Properties, Session, Sql, WaitsFor,
        ddl::{lock_limits, partitions},
        sql,
        steps::repairs::reset_guard,
    },
};

/// The properties of this step. Its event depends on who has detached the partition.
pub(crate) fn properties(inbox: &Inbox, target: &Target) -> Properties {
    // If inboxd detached the partition itself, reattaching it is routine and not a repair.
    let is_routine = inbox
        .partitions
        .iter()
        .any(|day| day.name == target.partition && day.is_removing());
    let history = if is_routine {
        History::Routine
    } else {
        History::Repair
    };

    Properties {
        retries: 4,
        waits_for: WaitsFor::Users,
        reads_whole_days: false,
        history,
    }
}

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, day: &Target) -> Result<()> {
    let lock = lock_limits::lock_if_unused_sql(&day.partition);
    execute_and_attach(session, inbox, day, lock).await
}

/// Executes `statements`, and then attaches the partition in the same transaction.
pub(super) async fn execute_and_attach(
    session: &mut Session,
    inbox: &Inbox,
    day: &Target,
    mut statements: Vec<Sql>,
) -> Result<()> {
    // The filter may lack this partition's messages, so the guard must stop trusting it first.
    if let Some(filter) = inbox.filter()
        && filter.covers(day.range)
    {
        let day_to_reopen = None;
        reset_guard::apply(session, inbox, day_to_reopen).await?;
    }

    // An attach locks the default partition exclusively, which could abort a dump.
    if let Some(default) = inbox.parent.default_partition() {
        statements.push(lock_limits::yield_to_dump_sql(&default.name, inbox.name()));
    }

    // A check constraint that matches the bounds lets the attach skip its scan of the rows.
    let partition = &day.partition;
    let within = partitions::within_sql(day.range, inbox);
    statements.extend([
        sql!(
            "alter table {partition} add constraint inboxd_bounds check ({within})",
            partition,
            within
        ),
        partitions::attach_sql(day, inbox),
        sql!(
            "alter table {partition} drop constraint inboxd_bounds",
            partition
        ),
    ]);
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
