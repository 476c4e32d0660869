//! Finds the kind of an error, however it is wrapped. No other module of the consumer library
//! matches SQLSTATEs.

use std::io;

use sqlx::postgres::PgDatabaseError;

use super::{
    causes::{AnyError, chain, find, server_error},
    failure::Request,
    kind::{Blame, ErrorKind},
};

/// The part of a transaction in which an error occurred.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Begin,
    Claim,
    Handler,
    Commit,
}

impl Stage {
    /// The commit does not, because it runs the deferred constraints of the handler's tables.
    fn runs_only_our_statements(self) -> bool {
        matches!(self, Self::Begin | Self::Claim)
    }
}

/// Returns the kind of an error that occurred in this stage.
pub(super) fn judge(stage: Stage, error: &AnyError) -> ErrorKind {
    match stage {
        Stage::Begin => of_begin(error),
        Stage::Claim => of_own_statement(stage, error),
        Stage::Handler => of_handler(error),
        Stage::Commit => of_commit(error),
    }
}

/// Whether a migration may have changed the result of a statement that the connection has prepared.
pub(super) fn is_stale_statement(error: &AnyError) -> bool {
    server_error(error).is_some_and(|error| error.code() == "0A000")
}

/// No message is involved yet, so every failure is an outage.
fn of_begin(error: &AnyError) -> ErrorKind {
    match of_own_statement(Stage::Begin, error) {
        ErrorKind::Misconfigured => ErrorKind::Misconfigured,
        ErrorKind::Blocked => ErrorKind::Refused,
        _ => ErrorKind::Unavailable,
    }
}

fn of_own_statement(stage: Stage, error: &AnyError) -> ErrorKind {
    if let Some(error) = server_error(error) {
        return of_server(stage, error);
    }
    match find(error) {
        Some(sqlx::Error::PoolClosed | sqlx::Error::Configuration(_)) => ErrorKind::Misconfigured,
        // rustls reports a bad certificate as invalid data.
        Some(sqlx::Error::Io(io)) if io.kind() == io::ErrorKind::InvalidData => ErrorKind::Blocked,
        Some(sqlx::Error::Tls(_)) => ErrorKind::Blocked,
        _ => ErrorKind::Unavailable,
    }
}

/// An outage takes precedence over a handler's rejection, because a handler that rejects on every
/// error would otherwise dead-letter valid messages.
fn of_handler(error: &AnyError) -> ErrorKind {
    let cause = if let Some(error) = server_error(error) {
        of_server(Stage::Handler, error)
    } else if let Some(kind) = of_hidden_sqlx_error(error) {
        kind
    } else {
        // An error of this library has its kind as its source.
        find(error).copied().unwrap_or(ErrorKind::Handler)
    };

    match find(error) {
        Some(Request::RetryAfter(..)) => ErrorKind::Postponed,
        _ if cause.blame() != Blame::Message || cause == ErrorKind::TimedOut => cause,
        Some(Request::Reject(_)) => ErrorKind::Rejected,
        Some(Request::Retry(_)) | None => ErrorKind::Handler,
    }
}

/// The outcome of a commit is known only if the server has answered, and was not going down.
fn of_commit(error: &AnyError) -> ErrorKind {
    let Some(error) = server_error(error) else {
        return ErrorKind::CommitUnknown;
    };
    match of_server(Stage::Commit, error) {
        ErrorKind::Unavailable => ErrorKind::CommitUnknown,
        kind => kind,
    }
}

/// Recognises an outage that sqlx itself has reported to a handler. It has no SQLSTATE, and both
/// `anyhow` and `#[error(transparent)]` hide its type, so only its text is left. The texts to
/// compare with are printed by sqlx too, and so they follow a change of its wording.
fn of_hidden_sqlx_error(error: &AnyError) -> Option<ErrorKind> {
    let outages = [
        (sqlx::Error::PoolTimedOut, ErrorKind::Unavailable),
        (sqlx::Error::PoolClosed, ErrorKind::Unavailable),
        (sqlx::Error::WorkerCrashed, ErrorKind::Unavailable),
        (io::Error::other("").into(), ErrorKind::Unavailable),
        (sqlx::Error::Tls("".into()), ErrorKind::Blocked),
        (sqlx::Error::Protocol(String::new()), ErrorKind::Blocked),
    ];
    for cause in chain(error) {
        let text = cause.to_string();
        // sqlx reports a statement with more than 65,535 parameters as a protocol error.
        if text.contains("too many arguments") {
            continue;
        }
        for (outage, kind) in &outages {
            if text.starts_with(&outage.to_string()) {
                return Some(*kind);
            }
        }
    }
    None
}

/// Judges an error of the server by its SQLSTATE.
fn of_server(stage: Stage, error: &PgDatabaseError) -> ErrorKind {
    let is_ours = stage.runs_only_our_statements();
    match error.code() {
        "55P03" => ErrorKind::Locked,
        "40001" | "40P01" => ErrorKind::Conflict,
        "25P01" | "25P02" => ErrorKind::RolledBack,
        "28P01" => ErrorKind::Misconfigured,
        "23514" if error.constraint().is_none() && is_ours => ErrorKind::NoPartition,
        // One of the handler's tables lacks a partition, or a statement has timed out.
        "23514" if error.constraint().is_none() && error.table().is_some() => ErrorKind::Blocked,
        "57014" if !is_ours => ErrorKind::Blocked,
        // The inbox has a required column that is not set, or a sequence that has outgrown it.
        "23502" | "22003" if is_ours => ErrorKind::Blocked,
        // The day is not open for inserts, a sequence has run out, data is corrupted, the lock
        // table is full, or a migration has added a rule or changed a prepared statement's result.
        "IX002" | "2200H" | "XX001" | "XX002" | "53200" | "0A000" => ErrorKind::Blocked,
        // A limit that names no index may be the server's protection against wraparound.
        "54000" if error.constraint().is_none() => ErrorKind::Blocked,
        // The server has ended an idle or a long transaction. The second can hit a commit that has
        // succeeded, so it proves nothing there.
        "25P03" if !is_ours => ErrorKind::TimedOut,
        "25P04" if stage == Stage::Handler => ErrorKind::TimedOut,
        // The server is a read-only standby, or has ended a transaction before any handler ran.
        "25006" | "25P03" | "25P04" => ErrorKind::Unavailable,
        // The syntax error is not in the statement but in a value, such as a `tsquery`.
        "42601" if error.position().is_none() => ErrorKind::Database,
        _ => of_class(stage, error),
    }
}

/// Judges an error of the server by its class, the first two characters of its SQLSTATE.
fn of_class(stage: Stage, error: &PgDatabaseError) -> ErrorKind {
    let is_ours = stage.runs_only_our_statements();
    let is_raised_by_user = !is_ours && error.routine() == Some("exec_stmt_raise");
    match error.code().get(..2) {
        // A value is malformed or too long.
        Some("22" | "54") if is_ours => ErrorKind::Rejected,
        // The user's own PL/pgSQL can refuse a message with any of the codes below.
        Some("28" | "42" | "55") if is_raised_by_user => ErrorKind::Database,
        // A prepared statement, role, database, schema, table, column or privilege is missing, row
        // security refuses a row, or an object is not ready.
        Some("26" | "28" | "3D" | "3F" | "42" | "55") => ErrorKind::Blocked,
        // A lost connection, exhausted resources, a shutdown or cancellation, or an I/O error.
        Some("08" | "53" | "57" | "58") => ErrorKind::Unavailable,
        _ => ErrorKind::Database,
    }
}
