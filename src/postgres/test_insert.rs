//! The test insert: delivers a stored message again, and rolls that back. It finds what the
//! catalog does not show, such as a constraint that every row breaks.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{
    OpenProblem, Role, Script, Session, Sql,
    ddl::partitions,
    guard, sql, sql_file,
    store::problems::{self, UNKNOWN_TIME},
};
use crate::{
    error::{Error, ErrorKind, Result},
    inbox::Partition,
    inspect::{Column, DAY_COLUMN, Inbox},
};

/// A consumer that delivers the same message at that moment waits for the test.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) enum TestOutcome {
    Passed,
    /// A lock was not free, or the time was up. `blockers::of_inserts` reports locks that last.
    Skipped,
}

/// An insert runs the owner's triggers, so a superuser does not test another role's table.
pub(crate) fn may_test(session: &Session, inbox: &Inbox) -> bool {
    let (owner, login) = (&inbox.parent.owner, &session.backend.login);
    owner.is_available && (!login.is_superuser || login.name == owner.name)
}

pub(crate) async fn test_insert(
    session: &mut Session,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Result<TestOutcome> {
    // The policies may refuse the owner's rows. With a guard, this is a problem of its own.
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
        // The detail would quote the message, which may be confidential.
        Err(error) => Err(Error {
            detail: None,
            ..error
        }),
    }
}

/// Begins an exposure, and makes the guard search all days. The next run repairs the guard.
async fn report_exposure(session: &mut Session, inbox: &Inbox, error: &Error) -> Result<()> {
    // The catalog does not show this fault, so earlier checks of the catalog prove nothing.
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
        // After any other error, the next test fails too and tries again.
        _ => Ok(()),
    }
}

fn statement(inbox: &Inbox, now: DateTime<Utc>) -> Sql {
    let is_given = |column: &&Column| !column.is_generated && column.name.0 != DAY_COLUMN;
    let columns = inbox.parent.columns.iter().filter(is_given);
    let columns = Vec::from_iter(columns.map(|column| &column.name));
    let can_lock_rows = !inbox.parent.is_distributed();
    // The latest day comes first. But a guard has nothing to do for a duplicate of today.
    let mut days = Vec::from_iter(inbox.attached().filter(|day| {
        can_lock_rows && inbox.has_begun(day, now) && inbox.policy().retains(day, now)
    }));
    let today = days.pop_if(|_| inbox.guard.is_some());
    let days = days.into_iter().rev().chain(today);
    sql!(
        sql_file!("guard/test_insert"),
        inbox = inbox.name(),
        guard = inbox.object_names().guard().name,
        range_column = inbox.parent.range_column,
        find_sample = Sql::join(days.map(|day| find_sample(inbox, day)), "\n"),
        values = Vec::from_iter(columns.iter().map(|name| sql!("sample.{name}", name))),
        columns,
    )
}

/// The lock keeps the row from being deleted, which would make the message new.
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
