//! Classifies an error: finds its [`ErrorKind`], however it is wrapped. No other module of the
//! library matches SQLSTATEs. `retry_rules.rs` decides what follows from the kind.

use std::io;

use sqlx::postgres::{PgDatabaseError, PgSeverity};

use super::{
    causes::{AnyError, chain, find, server_error},
    failure::Request,
    kind::ErrorKind,
    retry_rules::Blame,
    sqlstate::{self, class},
};

/// The function of the server that reports the error of a PL/pgSQL `raise`.
const RAISE_ROUTINE: &str = "exec_stmt_raise";

/// The text that `transaction/mark.rs` fails to cast. The server quotes it in every language.
const REFUSED_COMMIT: &str = "a handler must not send COMMIT";

/// The part of a transaction in which an error occurred.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Begin,
    Claim,
    Handler,
    /// The check of the mark between two handlers.
    #[cfg(feature = "broker")]
    AfterHandler,
    Commit,
}

impl Stage {
    /// Whether the stage runs only the library's own statements. A commit also runs the deferred
    /// constraints of the handler's tables.
    fn runs_only_our_statements(self) -> bool {
        matches!(self, Self::Begin | Self::Claim)
    }
}

/// Returns the kind of an error that occurred in this stage.
pub(super) fn kind_of(stage: Stage, error: &AnyError) -> ErrorKind {
    match stage {
        Stage::Begin => kind_at_begin(error),
        Stage::Claim => kind_in_own_statement(stage, error),
        Stage::Handler => kind_in_handler(error),
        // The error can also be that of a statement which the handler has abandoned.
        #[cfg(feature = "broker")]
        Stage::AfterHandler => kind_in_own_statement(Stage::Handler, error),
        Stage::Commit => kind_at_commit(error),
    }
}

/// Whether a migration may have changed the result of a statement that the connection has prepared.
pub(super) fn may_be_stale_statement(error: &AnyError) -> bool {
    server_error(error).is_some_and(|error| error.code() == sqlstate::FEATURE_NOT_SUPPORTED)
}

/// Whether the server has cancelled the statement, as it does after `statement_timeout`.
pub(super) fn is_statement_timeout(error: &AnyError) -> bool {
    server_error(error).is_some_and(|error| error.code() == sqlstate::QUERY_CANCELED)
}

/// Whether the server has ended only a statement with this error, and not its session.
pub(super) fn is_session_alive(error: &AnyError) -> bool {
    server_error(error).is_some_and(|error| error.severity() == PgSeverity::Error)
}

/// Whether the statement itself names a table or schema that does not exist. An error from inside a
/// trigger or a function has a context, and does not count.
pub(super) fn is_missing_table(error: &AnyError) -> bool {
    let Some(error) = server_error(error) else {
        return false;
    };
    let code = error.code();
    let is_missing =
        code == sqlstate::UNDEFINED_TABLE || code.starts_with(class::INVALID_SCHEMA_NAME);
    is_missing && error.r#where().is_none()
}

/// Classifies a failure to connect or to begin. No message is involved yet, so it is an outage.
fn kind_at_begin(error: &AnyError) -> ErrorKind {
    match kind_in_own_statement(Stage::Begin, error) {
        ErrorKind::Misconfigured => ErrorKind::Misconfigured,
        // Here `Blocked` means a missing database or role, or a refused certificate.
        ErrorKind::Blocked => ErrorKind::Refused,
        // Whatever else keeps a transaction from beginning may be temporary.
        _ => ErrorKind::Unavailable,
    }
}

/// Classifies the failure of a statement that the library itself has sent.
fn kind_in_own_statement(stage: Stage, error: &AnyError) -> ErrorKind {
    if let Some(error) = server_error(error) {
        return kind_by_sqlstate(stage, error);
    }
    match find(error) {
        Some(sqlx::Error::PoolClosed | sqlx::Error::Configuration(_)) => ErrorKind::Misconfigured,
        // rustls reports a bad certificate as invalid data.
        Some(sqlx::Error::Io(io)) if io.kind() == io::ErrorKind::InvalidData => ErrorKind::Blocked,
        Some(sqlx::Error::Tls(_)) => ErrorKind::Blocked,
        // The server has not answered, so nothing points to the message.
        _ => ErrorKind::Unavailable,
    }
}

/// Classifies the error that a handler has returned.
///
/// An outage takes precedence over a handler's rejection, because a handler that rejects on every
/// error would otherwise dead-letter valid messages.
fn kind_in_handler(error: &AnyError) -> ErrorKind {
    let kind_of_cause = if let Some(error) = server_error(error) {
        kind_by_sqlstate(Stage::Handler, error)
    } else if let Some(kind) = kind_of_hidden_sqlx_error(error) {
        kind
    } else {
        // An error of this library has its kind as its source.
        let nested_kind = find::<ErrorKind>(error).copied();
        nested_kind.unwrap_or(ErrorKind::Handler)
    };

    // The handler's request to reject or retry counts only if the message is to blame. A session
    // that the server has ended keeps its kind too, because its text names the remedy.
    let has_session_ended = kind_of_cause == ErrorKind::TimedOut && server_error(error).is_some();
    let overrides_request = Blame::of(kind_of_cause) != Blame::Message || has_session_ended;
    match find::<Request>(error) {
        Some(Request::RetryAfter(..)) => ErrorKind::Postponed,
        _ if overrides_request => kind_of_cause,
        Some(Request::Reject(_)) => ErrorKind::Rejected,
        _ if server_error(error).is_some_and(is_refused_commit) => ErrorKind::RolledBack,
        Some(Request::Retry(_)) | None => ErrorKind::Handler,
    }
}

fn is_refused_commit(error: &PgDatabaseError) -> bool {
    error.code().starts_with(class::DATA_EXCEPTION) && error.message().contains(REFUSED_COMMIT)
}

/// Classifies a failed commit. Its outcome is known only if the server has answered, and was not
/// going down.
fn kind_at_commit(error: &AnyError) -> ErrorKind {
    let Some(error) = server_error(error) else {
        return ErrorKind::CommitUnknown;
    };
    match kind_by_sqlstate(Stage::Commit, error) {
        ErrorKind::Unavailable => ErrorKind::CommitUnknown,
        kind => kind,
    }
}

/// Recognises an outage that sqlx itself has reported to a handler.
///
/// Such an error has no SQLSTATE, and both `anyhow` and `#[error(transparent)]` hide its type. So
/// its text is compared with the texts of sample errors, which stay right if sqlx rewords them.
fn kind_of_hidden_sqlx_error(error: &AnyError) -> Option<ErrorKind> {
    // A sample has no details, so its text is the prefix of every error of its variant.
    let samples = [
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
        for (sample, kind) in &samples {
            if text.starts_with(&sample.to_string()) {
                return Some(*kind);
            }
        }
    }
    None
}

/// Classifies an error of the server by its SQLSTATE.
fn kind_by_sqlstate(stage: Stage, error: &PgDatabaseError) -> ErrorKind {
    let is_ours = stage.runs_only_our_statements();
    match error.code() {
        sqlstate::LOCK_NOT_AVAILABLE => ErrorKind::Locked,
        sqlstate::SERIALIZATION_FAILURE | sqlstate::DEADLOCK_DETECTED => ErrorKind::Conflict,
        sqlstate::NO_ACTIVE_SQL_TRANSACTION | sqlstate::IN_FAILED_SQL_TRANSACTION => {
            ErrorKind::RolledBack
        }
        // The library's mark, or a savepoint to which sqlx rolls back, is gone.
        sqlstate::INVALID_CURSOR_NAME | sqlstate::INVALID_SAVEPOINT_SPECIFICATION if !is_ours => {
            ErrorKind::RolledBack
        }
        sqlstate::INVALID_PASSWORD => ErrorKind::Misconfigured,
        // PostgreSQL reports a row without a partition as a check violation without a constraint.
        sqlstate::CHECK_VIOLATION if error.constraint().is_none() && is_ours => {
            ErrorKind::NoPartition
        }
        // One of the handler's tables lacks a partition.
        sqlstate::CHECK_VIOLATION if error.constraint().is_none() && error.table().is_some() => {
            ErrorKind::Blocked
        }
        // One of the handler's statements has timed out.
        sqlstate::QUERY_CANCELED if !is_ours => ErrorKind::Blocked,
        // The inbox has a required column that is not set, or a sequence that has outgrown it.
        sqlstate::NOT_NULL_VIOLATION | sqlstate::NUMERIC_VALUE_OUT_OF_RANGE if is_ours => {
            ErrorKind::Blocked
        }
        sqlstate::DAY_NOT_OPEN
        | sqlstate::SEQUENCE_GENERATOR_LIMIT_EXCEEDED
        | sqlstate::DATA_CORRUPTED
        | sqlstate::INDEX_CORRUPTED => ErrorKind::Blocked,
        // The lock table is full.
        sqlstate::OUT_OF_MEMORY => ErrorKind::Blocked,
        // A migration has added a rule, or has changed the result of a prepared statement.
        sqlstate::FEATURE_NOT_SUPPORTED => ErrorKind::Blocked,
        // A limit that names no index may be the server's protection against wraparound.
        sqlstate::PROGRAM_LIMIT_EXCEEDED if error.constraint().is_none() => ErrorKind::Blocked,
        sqlstate::IDLE_IN_TRANSACTION_SESSION_TIMEOUT if !is_ours => ErrorKind::TimedOut,
        // This timeout can also hit a commit that has succeeded, so it proves nothing there.
        sqlstate::TRANSACTION_TIMEOUT if stage == Stage::Handler => ErrorKind::TimedOut,
        // The server is a read-only standby, or has ended a transaction before any handler ran.
        sqlstate::READ_ONLY_SQL_TRANSACTION
        | sqlstate::IDLE_IN_TRANSACTION_SESSION_TIMEOUT
        | sqlstate::TRANSACTION_TIMEOUT => ErrorKind::Unavailable,
        // The syntax error is not in the statement but in a value, such as a `tsquery`.
        sqlstate::SYNTAX_ERROR if error.position().is_none() => ErrorKind::Database,
        _ => kind_by_class(stage, error),
    }
}

/// Classifies an error of the server by its class, the first two characters of its SQLSTATE.
fn kind_by_class(stage: Stage, error: &PgDatabaseError) -> ErrorKind {
    let is_ours = stage.runs_only_our_statements();
    let is_raised_by_user = !is_ours && error.routine() == Some(RAISE_ROUTINE);
    let error_class = error.code().get(..2).unwrap_or_default();

    match error_class {
        // A value is malformed or too long.
        class::DATA_EXCEPTION | class::PROGRAM_LIMIT_EXCEEDED if is_ours => ErrorKind::Rejected,
        // The user's own PL/pgSQL can refuse a message with any of the codes below.
        class::INVALID_AUTHORIZATION_SPECIFICATION
        | class::SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION
        | class::OBJECT_NOT_IN_PREREQUISITE_STATE
            if is_raised_by_user =>
        {
            ErrorKind::Database
        }
        // A prepared statement, role, database, schema, table, column or privilege is missing, row
        // security refuses a row, or an object is not ready.
        class::INVALID_SQL_STATEMENT_NAME
        | class::INVALID_AUTHORIZATION_SPECIFICATION
        | class::INVALID_CATALOG_NAME
        | class::INVALID_SCHEMA_NAME
        | class::SYNTAX_ERROR_OR_ACCESS_RULE_VIOLATION
        | class::OBJECT_NOT_IN_PREREQUISITE_STATE => ErrorKind::Blocked,
        class::CONNECTION_EXCEPTION
        | class::INSUFFICIENT_RESOURCES
        | class::OPERATOR_INTERVENTION
        | class::SYSTEM_ERROR => ErrorKind::Unavailable,
        // The server works and has refused this message, for example because of a constraint.
        _ => ErrorKind::Database,
    }
}
