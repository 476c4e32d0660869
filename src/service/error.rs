//! The program's error type: a kind, a message, and a detail and hint from PostgreSQL or inboxd.
//! This is the only file that matches SQLSTATE codes.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};
use sqlx::postgres::PgDatabaseError;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) message: String,
    pub(crate) detail: Option<String>,
    pub(crate) hint: Option<String>,
    /// `None` if the error did not come from PostgreSQL.
    pub(crate) sqlstate: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    /// inboxd inserted a stored message again as a test, and the inbox accepted the duplicate.
    AcceptedTwice,
    /// A lock conflict, a deadlock or a timeout. A later attempt may succeed.
    Busy,
    /// The schema `inboxd`, or one of its tables, does not exist.
    NotInitialized,
    /// An operator wants to delete a message from the inbox while a transaction is processing it.
    InProgress,
    /// The inbox, day, run or message that an operator named does not exist.
    NotFound,
    /// An operator's input is invalid, or a value violates its data type or a constraint.
    InvalidData,
    /// A permanent error, such as a missing privilege. Retries fail until the cause is fixed.
    Refused,
    /// An expired partition cannot be removed, because a row matches the `keep_while` condition.
    UnfinishedWork,
    Unreachable,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            detail: None,
            hint: None,
            sqlstate: None,
        }
    }

    pub(crate) fn refused(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, message).with_hint(hint)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::NotFound, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidData, message)
    }

    pub(crate) fn no_answer(within: Duration) -> Self {
        Self::new(
            ErrorKind::Unreachable,
            format!("no answer within {} s", within.as_secs()),
        )
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self {
            hint: Some(hint.into()),
            ..self
        }
    }

    /// Prefixes the message with the operation that failed, as in `set up public.inbox: …`.
    pub(crate) fn context(self, attempt: impl fmt::Display) -> Self {
        Self {
            message: format!("{attempt}: {}", self.message),
            ..self
        }
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        let server = error
            .as_database_error()
            .and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
        let Some(server) = server else {
            // sqlx's own message would leak a character of the password, so it is replaced.
            if matches!(error, sqlx::Error::Configuration(_)) {
                return Self::new(
                    ErrorKind::Refused,
                    "the driver cannot use the password or the client key",
                );
            }
            return Self::new(ErrorKind::Unreachable, error.to_string());
        };
        let kind = match server.code() {
            // lock_not_available, query_canceled, deadlock_detected, object_in_use,
            // serialization_failure
            "55P03" | "57014" | "40P01" | "55006" | "40001" => ErrorKind::Busy,
            // integrity_constraint_violation, data_exception
            code if code.starts_with("23") || code.starts_with("22") => ErrorKind::InvalidData,
            // PostgreSQL is shutting down, is starting up, or has terminated the session.
            code if code.starts_with("57P") => ErrorKind::Unreachable,
            "IX005" => ErrorKind::AcceptedTwice,
            "IX004" => ErrorKind::UnfinishedWork,
            _ => ErrorKind::Refused,
        };
        Self {
            kind,
            message: server.message().to_owned(),
            detail: server.detail().map(str::to_owned),
            hint: server.hint().map(str::to_owned),
            sqlstate: Some(server.code().to_owned()),
        }
    }
}

/// Whether to retry without TLS: the handshake failed, or pg_hba.conf rejected the connection.
pub(crate) fn may_be_due_to_tls(error: &sqlx::Error) -> bool {
    match error {
        sqlx::Error::Database(error) => error.code().as_deref() == Some("28000"),
        sqlx::Error::Io(error) => error.kind() == std::io::ErrorKind::InvalidData,
        other => matches!(other, sqlx::Error::Tls(_)),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(sqlstate) = &self.sqlstate {
            write!(f, " ({sqlstate})")?;
        }
        let mut sentences = self.detail.iter().chain(&self.hint);
        sentences.try_for_each(|text| write!(f, ". {}", text.trim_end_matches('.')))
    }
}

impl std::error::Error for Error {}
