//! The test insert is a health check: it inserts a stored message again, and rolls back. It finds
//! faults that the catalog does not show, such as a constraint that every new row violates.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{
    OpenProblem, Role, Script, Session, Sql, citus,
    ddl::partitions,
    guard, sql, sql_file,
    store::problems::{self, UNKNOWN_TIME},
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::Partition,
    inspect::{Column, DAY_COLUMN, Inbox},
};

/// The timeouts are short, because a consumer that inserts the same message waits for the test.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) enum TestOutcome {
    Passed,
    /// The test timed out or met a lock. `blockers::of_inserts` reports long-held locks.
    Skipped,
}

/// A superuser does not test another role's table, because the insert runs that role's triggers.
pub(crate) fn may_test(session: &Session, inbox: &Inbox) -> bool {
    let (owner, login) = (&inbox.parent.owner, &session.backend.login);
    owner.is_available && (!login.is_superuser || login.name == owner.name)
}

pub(crate) async fn test_insert(
    session: &mut Session,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Result<TestOutcome> {
    // Forced row-level security may refuse the owner's insert, so the test would prove nothing.
    if inbox.parent.has_row_security && inbox.parent.forces_row_security {
        return Ok(TestOutcome::Passed);
    }
    let script = Script::transaction(
        Role::owner(&inbox.parent.owner),
        vec![statement(inbox, now)],
    );
    let script = script.with_timeouts(LOCK_TIMEOUT, STATEMENT_TIMEOUT);
    match session.execute(&script).await {
        Ok(()) => Ok(TestOutcome::Passed),
        Err(error) if error.kind == ErrorKind::Busy => Ok(TestOutcome::Skipped),
        Err(error) if error.kind == ErrorKind::AcceptedTwice => {
            report_exposure(session, inbox, &error).await?;
            Err(error)
        }
        // Omit the error's DETAIL, which would quote the row and may be confidential.
        Err(error) => Err(Error {
            detail: None,
            ..error
        }),
    }
}

/// Records that duplicates can get in, and makes the guard search all days until it is repaired.
async fn report_exposure(session: &mut Session, inbox: &Inbox, error: &Error) -> Result<()> {
    // The start time is unknown, because the earlier catalog checks could not see this fault.
    let exposure = [OpenProblem::exposure(
        inbox,
        error.message.clone(),
        UNKNOWN_TIME,
    )];
    let mut statements = vec![
        problems::end(&exposure, None),
        problems::begin(&exposure, None),
    ];
    statements.extend(inbox.guard.as_ref().map(|_| {
        let report = guard::report_bypass(&inbox.object_names());
        sql!("do $body$ begin {report}; end $body$", report)
    }));
    match session.execute_as(&inbox.parent.owner, statements).await {
        Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
        // Other errors are ignored: the next test insert fails too, and repeats this report.
        _ => Ok(()),
    }
}

fn statement(inbox: &Inbox, now: DateTime<Utc>) -> Sql {
    let is_given = |column: &&Column| !column.is_generated && column.name.0 != DAY_COLUMN;
    let columns = inbox.parent.columns.iter().filter(is_given);
    let columns = Vec::from_iter(columns.map(|column| &column.name));
    let can_lock_rows = !inbox.parent.is_distributed();
    // Sample the newest day first. With a guard, today comes last: its rows do not test the guard.
    let mut days = Vec::from_iter(inbox.attached().filter(|day| {
        can_lock_rows && inbox.has_begun(day, now) && inbox.policy().retains(day, now)
    }));
    let today = days.pop_if(|_| inbox.guard.is_some());
    let days = days.into_iter().rev().chain(today);
    let named =
        citus::routing_columns(inbox).unwrap_or(Vec::from_iter(inbox.parent.range_column.clone()));
    sql!(
        sql_file!("guard/test_insert"),
        inbox = inbox.name(),
        guard = inbox.object_names().guard().name,
        nulls = Vec::from_iter(named.iter().map(|_| sql!("null"))),
        named,
        find_sample = Sql::join(days.map(|day| find_sample(inbox, day)), "\n"),
        values = Vec::from_iter(columns.iter().map(|name| sql!("sample.{name}", name))),
        columns,
    )
}

/// Picks and locks a stored row. If it were deleted meanwhile, the test would see a false failure.
fn find_sample(inbox: &Inbox, day: &Partition) -> Sql {
    sql!(
        "if not found then
           select * into sample from {inbox} as stored where {within} and row({key}) is not null
           limit 1 for update skip locked;
         end if;",
        inbox = inbox.name(),
        within = partitions::within(day.range, inbox),
        key = inbox.key.names(),
    )
}
