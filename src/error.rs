//! The error of the service: its kind, and the detail and hint that the server or inboxd has added.
//! SQLSTATEs are matched only here.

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
    /// `None` if the error is not the server's.
    pub(crate) sqlstate: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    /// The test insert has found that a stored message is accepted again.
    AcceptedTwice,
    /// Another session is in the way, or the time is up. A later attempt may succeed.
    Busy,
    /// The control schema or one of its tables does not exist.
    NotInitialized,
    /// A transaction is processing the message that an operator wants to forget.
    InProgress,
    /// An operator has named something that does not exist.
    NotFound,
    /// An operator's input is wrong, or a value breaks a rule of its type or of its table.
    InvalidData,
    /// A later attempt fails too, until somebody removes the cause.
    Refused,
    /// A day has a row that matches `keep_while`.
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

    /// Puts what was attempted before the message.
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
            // The driver's message would quote a character of the password.
            if matches!(error, sqlx::Error::Configuration(_)) {
                return Self::new(
                    ErrorKind::Refused,
                    "the driver cannot use the password or the client key",
                );
            }
            return Self::new(ErrorKind::Unreachable, error.to_string());
        };
        let kind = match server.code() {
            // lock_not_available, query_canceled, deadlock_detected, object_in_use
            "55P03" | "57014" | "40P01" | "55006" => ErrorKind::Busy,
            // integrity_constraint_violation, data_exception
            code if code.starts_with("23") || code.starts_with("22") => ErrorKind::InvalidData,
            // The server shuts down, starts, or has ended the session.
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

/// Whether a connection without TLS may succeed: the handshake failed, or pg_hba.conf has no line.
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
