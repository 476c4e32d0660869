//! Classifies errors by SQLSTATE, to tell a bad message from a database outage. No other module of
//! the consumer library matches SQLSTATEs.

use std::{error::Error as StdError, io};

use sqlx::{error::DatabaseError, postgres::PgDatabaseError};

use super::{ErrorKind, failure::Request};

type AnyError = dyn StdError + 'static;

pub(super) fn chain(error: &AnyError) -> impl Iterator<Item = &AnyError> {
    std::iter::successors(Some(error), |&error| error.source())
}

pub(super) fn find<T: StdError + 'static>(error: &AnyError) -> Option<&T> {
    chain(error).find_map(|error| error.downcast_ref())
}

/// Finds PostgreSQL's error in a chain of sources, even if a wrapper has hidden the `sqlx::Error`.
pub(super) fn server_error(error: &AnyError) -> Option<&PgDatabaseError> {
    find::<Box<dyn DatabaseError>>(error)?.try_downcast_ref()
}

/// Classifies an error that occurred while connecting or inserting into the inbox.
pub(super) fn in_claim(error: &sqlx::Error) -> ErrorKind {
    match error {
        sqlx::Error::PoolClosed | sqlx::Error::Configuration(_) => ErrorKind::Misconfigured,
        // rustls reports a bad certificate as invalid data.
        sqlx::Error::Io(error) if error.kind() == io::ErrorKind::InvalidData => ErrorKind::Unusable,
        sqlx::Error::Tls(_) => ErrorKind::Unusable,
        sqlx::Error::Io(_)
        | sqlx::Error::Protocol(_)
        | sqlx::Error::PoolTimedOut
        | sqlx::Error::WorkerCrashed => ErrorKind::Unavailable,
        _ if is_refused_by_table(error) => ErrorKind::Unusable,
        _ => match server_error(error).map(|error| (error.code(), of_server(error))) {
            // The table does not support the statement, for example because it has a rule.
            Some(("0A000", ErrorKind::Database)) => ErrorKind::Unusable,
            Some((_, kind)) => kind,
            None => ErrorKind::Database,
        },
    }
}

/// Whether a row-security policy refused the row, or a sequence has outgrown its column. In the
/// inbox table these errors usually hit every message, so they must not cause dead letters.
pub(super) fn is_refused_by_table(error: &AnyError) -> bool {
    // `int84` and `int82` cast a sequence's bigint down. Message values are cast from text instead.
    matches!(
        server_error(error).map(|error| (error.code(), error.routine())),
        Some(("42501", Some("ExecWithCheckOptions")) | ("22003", Some("int84" | "int82")))
    )
}

pub(super) fn is_null_in_required_column(error: &AnyError) -> bool {
    server_error(error).is_some_and(|error| error.code() == "23502")
}

/// Classifies a handler's error. An outage takes precedence over a rejection, because a handler
/// that rejects on every error would otherwise dead-letter valid messages.
pub(super) fn in_handler(error: &AnyError) -> ErrorKind {
    match (find(error), outage(error)) {
        (Some(Request::RetryAfter(..)), _) => ErrorKind::Postponed,
        (_, Some(kind)) => kind,
        (Some(Request::Reject(_)), None) => ErrorKind::Rejected,
        _ => ErrorKind::Handler,
    }
}

/// Classifies an error of COMMIT. Without an answer from the server, the outcome is unknown.
pub(super) fn in_commit(error: &sqlx::Error) -> ErrorKind {
    match in_claim(error) {
        ErrorKind::Unavailable => ErrorKind::CommitUnknown,
        _ if server_error(error).is_none() => ErrorKind::CommitUnknown,
        _ => outage(error).unwrap_or(ErrorKind::RolledBack),
    }
}

/// Returns the kind of outage behind a handler's error, or `None` if the message may be at fault.
fn outage(error: &AnyError) -> Option<ErrorKind> {
    let Some(server) = server_error(error) else {
        // Match `PoolTimedOut` by its text too: `#[error(transparent)]` wrappers hide its type.
        let no_connection = sqlx::Error::PoolTimedOut.to_string();
        let is_away = find(error).is_some_and(|error| in_claim(error) != ErrorKind::Database)
            || chain(error).any(|error| error.to_string() == no_connection);
        return is_away.then_some(ErrorKind::Unavailable);
    };
    match of_server(server) {
        _ if server.code() == "57014" => Some(ErrorKind::Blocked),
        kind @ (ErrorKind::Conflict | ErrorKind::Unavailable) => Some(kind),
        // A `raise` in PL/pgSQL is not an outage: user code can refuse a message with any SQLSTATE.
        ErrorKind::NoPartition | ErrorKind::Unusable
            if server.routine() == Some("exec_stmt_raise") =>
        {
            None
        }
        ErrorKind::InProgress
        | ErrorKind::TooManyMessages
        | ErrorKind::NoPartition
        | ErrorKind::Unusable => Some(ErrorKind::Blocked),
        _ => None,
    }
}

fn of_server(error: &PgDatabaseError) -> ErrorKind {
    match error.code() {
        "55P03" => ErrorKind::InProgress,
        "40001" | "40P01" => ErrorKind::Conflict,
        "53200" => ErrorKind::TooManyMessages,
        "23514" if error.constraint().is_none() => ErrorKind::NoPartition,
        "25P02" => ErrorKind::RolledBack,
        // A required column is not set, or the password is wrong.
        "23502" | "28P01" => ErrorKind::Misconfigured,
        // The row's day is not open for inserts, a sequence has run out, or data is corrupted.
        "IX002" | "2200H" | "XX001" | "XX002" => ErrorKind::Unusable,
        // The server is a read-only standby, or has ended the session after a transaction timeout.
        "25006" | "25P03" | "25P04" => ErrorKind::Unavailable,
        // A migration has changed the result of a prepared statement. A new connection fixes it.
        "0A000" if error.routine() == Some("RevalidateCachedQuery") => ErrorKind::Unavailable,
        // The server refuses all writes to prevent transaction id wraparound.
        "54000"
            if matches!(
                error.routine(),
                Some("GetNewTransactionId" | "GetNewMultiXactId")
            ) =>
        {
            ErrorKind::Unavailable
        }
        // The data may be at fault: row security refuses the row, or a `tsquery` is malformed.
        "42501" if error.routine() == Some("ExecWithCheckOptions") => ErrorKind::Database,
        "42601" if error.position().is_none() => ErrorKind::Database,
        code => match code.get(..2) {
            // A value is malformed or too long.
            Some("22" | "54") => ErrorKind::Rejected,
            // A prepared statement, role, database, schema, table, column or privilege is missing,
            // or an object is not ready.
            Some("26" | "28" | "3D" | "3F" | "42" | "55") => ErrorKind::Unusable,
            // A lost connection, exhausted resources, a shutdown or cancellation, or an I/O error.
            Some("08" | "53" | "57" | "58") => ErrorKind::Unavailable,
            _ => ErrorKind::Database,
        },
    }
}
