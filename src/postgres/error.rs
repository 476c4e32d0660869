//! A database error as a person can act on it: what was attempted, and all that the server said.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An attempt that the database refused or did not answer.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct DbError {
    /// What was attempted, such as `drop public.inbox_2026_12_21`.
    pub(crate) attempt: String,
    /// The server's message, or the driver's if there was no answer.
    pub(crate) message: String,
    /// The server's DETAIL.
    pub(crate) detail: Option<String>,
    /// The server's HINT.
    pub(crate) hint: Option<String>,
    /// The SQLSTATE; `None` if the server did not answer.
    pub(crate) sqlstate: Option<String>,
}

impl DbError {
    /// Keeps what the driver reports.
    pub(crate) fn new(attempt: impl Into<String>, error: &sqlx::Error) -> Self {
        let database = error.as_database_error();
        let postgres =
            database.and_then(|error| error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>());
        Self {
            attempt: attempt.into(),
            message: database.map_or_else(|| error.to_string(), |error| error.message().to_owned()),
            detail: postgres.and_then(|error| error.detail()).map(str::to_owned),
            hint: postgres.and_then(|error| error.hint()).map(str::to_owned),
            sqlstate: database.and_then(|error| error.code()).map(Into::into),
        }
    }

    /// An error that inboxd itself found, with what to do about it.
    pub(crate) fn found(
        attempt: impl Into<String>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self {
            attempt: attempt.into(),
            message: message.into(),
            detail: None,
            hint: Some(hint.into()),
            sqlstate: None,
        }
    }

    /// Adds what to do if the control schema does not exist.
    pub(crate) fn or_init(self) -> Self {
        match self.kind() {
            ErrorKind::Missing => Self {
                hint: Some("Run `inboxd init` on this database first".into()),
                ..self
            },
            _ => self,
        }
    }

    /// All that the server said, without what was attempted.
    pub(crate) fn reason(&self) -> String {
        let mut reason = self.message.clone();
        if let Some(sqlstate) = &self.sqlstate {
            reason.push_str(&format!(" ({sqlstate})"));
        }
        for text in [&self.detail, &self.hint].into_iter().flatten() {
            reason.push_str(". ");
            reason.push_str(text.trim_end_matches('.'));
        }
        reason
    }

    /// The meaning of the SQLSTATE to a run.
    pub(crate) fn kind(&self) -> ErrorKind {
        match self.sqlstate.as_deref() {
            // lock_not_available, query_canceled (statement_timeout), deadlock_detected, object_in_use
            Some("55P03" | "57014" | "40P01" | "55006") => ErrorKind::Busy,
            // undefined_table, invalid_schema_name
            Some("42P01" | "3F000") => ErrorKind::Missing,
            // integrity_constraint_violation, data_exception
            Some(code) if code.starts_with("23") || code.starts_with("22") => ErrorKind::Constraint,
            Some(_) => ErrorKind::Refused,
            None if self.hint.is_some() => ErrorKind::Refused,
            None => ErrorKind::Unreachable,
        }
    }
}

/// What an error means to a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErrorKind {
    /// Something else holds a lock or the time is up: try again later.
    Busy,
    /// An object does not exist.
    Missing,
    /// The row breaks a rule of its table.
    Constraint,
    /// The server refuses, and will do so again.
    Refused,
    /// The server did not answer.
    Unreachable,
}

impl fmt::Display for DbError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.attempt, self.reason())
    }
}

impl std::error::Error for DbError {}

/// Names the attempt behind a driver's error.
pub(crate) trait Attempt<T> {
    fn attempt(self, attempt: impl FnOnce() -> String) -> Result<T, DbError>;
}

impl<T> Attempt<T> for Result<T, sqlx::Error> {
    fn attempt(self, attempt: impl FnOnce() -> String) -> Result<T, DbError> {
        self.map_err(|error| DbError::new(attempt(), &error))
    }
}
