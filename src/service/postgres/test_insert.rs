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
    inbox::{DAY_COLUMN, Identifier, Inbox, Partition},
};

/// The timeouts are short, because a consumer that inserts the same message waits for the test.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

const STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) enum TestOutcome {
    /// The test found no fault, or need not or cannot be run on this inbox.
    Passed,
    /// The test timed out or met a lock. `blockers::find_insert_blockers` reports long-held locks.
    Skipped,
}

/// Whether this session may run the test insert. A superuser does not test another role's table,
/// because the insert runs that role's triggers.
pub(crate) fn may_test(session: &Session, inbox: &Inbox) -> bool {
    let owner = &inbox.parent.owner;
    let login = &session.backend.login;
    owner.is_available && (!login.is_superuser || login.name == owner.name)
}

/// Runs the test insert, and returns its error if it fails. If a duplicate was accepted, it also
/// records an exposure, and makes the guard search all days.
pub(crate) async fn test_insert(
    session: &mut Session,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Result<TestOutcome> {
    // Forced row-level security may refuse the owner's insert, so the test would prove nothing.
    if inbox.parent.has_row_security && inbox.parent.forces_row_security {
        return Ok(TestOutcome::Passed);
    }

    let role = Role::owner(&inbox.parent.owner);
    let script = Script::transaction(role, vec![test_insert_sql(inbox, now)])
        .with_timeouts(LOCK_TIMEOUT, STATEMENT_TIMEOUT);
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
/// Fails only if the database is unreachable.
async fn report_exposure(session: &mut Session, inbox: &Inbox, error: &Error) -> Result<()> {
    let statements = report_exposure_sql(inbox, error);
    match session.execute_as(&inbox.parent.owner, statements).await {
        Ok(()) => Ok(()),
        Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
        // Another error, such as a lock timeout, must not hide the accepted duplicate from the
        // health report. The next test insert fails too, and repeats these statements.
        Err(_) => Ok(()),
    }
}

fn report_exposure_sql(inbox: &Inbox, error: &Error) -> Vec<Sql> {
    // The start time is unknown, because the earlier catalog checks could not see this fault.
    let exposure = [OpenProblem::exposure(
        inbox,
        error.message.clone(),
        UNKNOWN_TIME,
    )];
    let no_event = None;
    // End any open exposure first, because `begin_sql` would keep its row, with its start time.
    let mut statements = vec![
        problems::end_sql(&exposure, no_event),
        problems::begin_sql(&exposure, no_event),
    ];
    if inbox.guard.is_some() {
        let report = guard::report_bypass_sql(&inbox.object_names());
        statements.push(sql!("do $body$ begin {report}; end $body$", report));
    }
    statements
}

/// Builds the test insert, which repeats a stored row if it finds one.
fn test_insert_sql(inbox: &Inbox, now: DateTime<Utc>) -> Sql {
    let columns: Vec<&Identifier> = inbox
        .parent
        .columns
        .iter()
        .filter(|column| !column.is_generated && column.name.0 != DAY_COLUMN)
        .map(|column| &column.name)
        .collect();
    let values = columns.iter().map(|name| sql!("sample.{name}", name));
    let samples = sampled_days(inbox, now)
        .into_iter()
        .map(|day| find_sample_sql(inbox, day));
    // The columns for the second insert, which has no rows and only tests `on conflict do nothing`.
    let empty_insert_columns = match citus::routing_columns(inbox) {
        Some(columns) => columns,
        None => inbox.parent.range_column.iter().cloned().collect(),
    };

    sql!(
        sql_file!("guard/test_insert"),
        inbox = inbox.name(),
        guard = inbox.object_names().guard().name,
        nulls = vec![sql!("null"); empty_insert_columns.len()],
        named = empty_insert_columns,
        find_sample = Sql::join(samples, "\n"),
        values = Sql::join(values, ", "),
        columns,
    )
}

/// The days in which to look for a stored row, the newest first. With a guard, today comes last,
/// because its rows do not test the guard.
fn sampled_days(inbox: &Inbox, now: DateTime<Utc>) -> Vec<&Partition> {
    // Citus cannot lock a row across shards.
    if inbox.parent.is_distributed() {
        return Vec::new();
    }
    let mut days: Vec<&Partition> = inbox
        .attached()
        .filter(|day| inbox.has_begun(day, now) && inbox.policy().retains(day, now))
        .collect();
    days.reverse();
    if inbox.guard.is_some() && !days.is_empty() {
        // Move today from the front to the end.
        days.rotate_left(1);
    }
    days
}

/// Returns the PL/pgSQL that picks a stored row of `day`, unless one was found already. It locks
/// the row: if that were deleted meanwhile, the test would see a false failure.
fn find_sample_sql(inbox: &Inbox, day: &Partition) -> Sql {
    sql!(
        "if not found then
           select * into sample from {inbox} as stored where {within} and row({key}) is not null
           limit 1 for update skip locked;
         end if;",
        inbox = inbox.name(),
        within = partitions::within_sql(day.range, inbox),
        key = inbox.key.names(),
    )
}
