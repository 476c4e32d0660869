//! Finds the kind of an error, however it is wrapped. No other module of the consumer library
//! matches SQLSTATEs.

use std::{error::Error as StdError, io};

use sqlx::{error::DatabaseError, postgres::PgDatabaseError};

use super::{Error, ErrorKind, failure::Request, kind::Blame};

type AnyError = dyn StdError + 'static;

/// The part of a transaction in which an error occurred.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Begin,
    Claim,
    Handler,
    Commit,
}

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

/// Returns the kind of an error. An outage takes precedence over a handler's rejection, because a
/// handler that rejects on every error would otherwise dead-letter valid messages.
pub(super) fn judge(stage: Stage, error: &AnyError) -> ErrorKind {
    let kind = match server_error(error) {
        Some(error) => of_server(stage, error),
        None if stage == Stage::Handler => of_handler(error),
        None if stage == Stage::Commit => ErrorKind::CommitUnknown,
        None => of_client(error),
    };
    match (stage, kind, find(error)) {
        (Stage::Begin, ErrorKind::Misconfigured, _) => kind,
        (Stage::Begin, ErrorKind::Blocked, _) => ErrorKind::Refused,
        (Stage::Begin, ..) => ErrorKind::Unavailable,
        (Stage::Commit, ErrorKind::Unavailable, _) => ErrorKind::CommitUnknown,
        (Stage::Claim | Stage::Commit, ..) => kind,
        (Stage::Handler, _, Some(Request::RetryAfter(..))) => ErrorKind::Postponed,
        (Stage::Handler, ..) if kind.blame() != Blame::Message => kind,
        (Stage::Handler, _, Some(Request::Reject(_))) => ErrorKind::Rejected,
        (Stage::Handler, ..) => ErrorKind::Handler,
    }
}

pub(super) fn needs_new_connection(error: &Error) -> bool {
    let code = error
        .find::<Box<dyn DatabaseError>>()
        .and_then(|error| error.code());
    error.kind == ErrorKind::Unavailable || code.is_some_and(|code| code == "0A000")
}

/// Judges an error of our own statements that did not come from the server.
fn of_client(error: &AnyError) -> ErrorKind {
    match find(error) {
        Some(sqlx::Error::PoolClosed | sqlx::Error::Configuration(_)) => ErrorKind::Misconfigured,
        // rustls reports a bad certificate as invalid data.
        Some(sqlx::Error::Io(io)) if io.kind() == io::ErrorKind::InvalidData => ErrorKind::Blocked,
        Some(sqlx::Error::Tls(_)) => ErrorKind::Blocked,
        _ => ErrorKind::Unavailable,
    }
}

/// Judges a handler's error that did not come from the server. `anyhow` and `#[error(transparent)]`
/// hide the type `sqlx::Error`, so its outages are recognised by the text that it prints.
fn of_handler(error: &AnyError) -> ErrorKind {
    let outages = [
        (sqlx::Error::PoolTimedOut, ErrorKind::Unavailable),
        (sqlx::Error::PoolClosed, ErrorKind::Unavailable),
        (sqlx::Error::WorkerCrashed, ErrorKind::Unavailable),
        (io::Error::other("").into(), ErrorKind::Unavailable),
        (sqlx::Error::Tls("".into()), ErrorKind::Blocked),
        (sqlx::Error::Protocol(String::new()), ErrorKind::Blocked),
    ];
    // sqlx reports a statement with more than 65,535 parameters as a protocol error.
    let texts = chain(error).map(ToString::to_string);
    for text in texts.filter(|text| !text.contains("too many arguments")) {
        let is_printed = |(outage, _): &&(sqlx::Error, _)| text.starts_with(&outage.to_string());
        if let Some((_, kind)) = outages.iter().find(is_printed) {
            return *kind;
        }
    }
    // An error of this library has its kind as its source.
    find(error).copied().unwrap_or(ErrorKind::Handler)
}

fn of_server(stage: Stage, error: &PgDatabaseError) -> ErrorKind {
    let is_ours = matches!(stage, Stage::Begin | Stage::Claim);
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
        // The server is a read-only standby, or has ended the session after a transaction timeout.
        "25006" | "25P03" | "25P04" => ErrorKind::Unavailable,
        // The syntax error is not in the statement but in a value, such as a `tsquery`.
        "42601" if error.position().is_none() => ErrorKind::Database,
        code => match code.get(..2) {
            // A value is malformed or too long.
            Some("22" | "54") if is_ours => ErrorKind::Rejected,
            // The user's own PL/pgSQL can refuse a message with any of the codes below.
            Some("28" | "42" | "55") if !is_ours && error.routine() == Some("exec_stmt_raise") => {
                ErrorKind::Database
            }
            // A prepared statement, role, database, schema, table, column or privilege is missing,
            // row security refuses a row, or an object is not ready.
            Some("26" | "28" | "3D" | "3F" | "42" | "55") => ErrorKind::Blocked,
            // A lost connection, exhausted resources, a shutdown or cancellation, or an I/O error.
            Some("08" | "53" | "57" | "58") => ErrorKind::Unavailable,
            _ => ErrorKind::Database,
        },
    }
}
