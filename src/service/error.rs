//! The program's error type: a kind, a message, and a detail and hint from PostgreSQL or inboxd.
//! This is the only file that matches SQLSTATE codes.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};
use sqlx::postgres::PgDatabaseError;
use utoipa::ToSchema;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[schema(as = RunError, description = "The error of a maintenance run, or of one of its steps.")]
pub(crate) struct Error {
    pub(crate) kind: ErrorKind,
    pub(crate) message: String,
    pub(crate) detail: Option<String>,
    pub(crate) hint: Option<String>,
    /// `None` if the error did not come from PostgreSQL.
    pub(crate) sqlstate: Option<String>,
    /// Whether consumers may have queued behind the failed statement for a raised lock timeout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_blocked_consumers: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ErrorKind {
    /// inboxd inserted a stored message again as a test, and the inbox accepted the duplicate.
    AcceptedTwice,
    /// A lock conflict, a deadlock or a timeout. A later attempt may succeed.
    Busy,
    /// The schema `inboxd`, or one of its tables, does not exist.
    NotInitialized,
    /// A health check has found neither the schema `inboxd` nor an inbox.
    NewDatabase,
    /// An operator wants to delete a message from the inbox while a transaction is processing it.
    InProgress,
    /// The inbox, partition, run or message that an operator named does not exist.
    NotFound,
    /// An operator's input is invalid, or a value violates its data type or a constraint.
    InvalidData,
    /// The database is being restored from a dump, and inboxd leaves it alone meanwhile.
    BeingRestored,
    /// inboxd or a trigger declines the work on purpose, as for a partition on hold.
    Refused,
    /// Any other error of PostgreSQL, such as a missing privilege or a full disk.
    Database,
    /// A panic, or a result that inboxd cannot read.
    Bug,
    /// An expired partition cannot be removed, because a row matches the `keep_while` condition.
    UnfinishedWork,
    /// An undo has rolled back, because its result differs from the expected table.
    TableDiffers,
    /// There is no working connection to the database.
    Unreachable,
    /// The file or the environment variable with the database's URL is missing or invalid.
    NoUrl,
    /// The server answers, but TLS cannot be set up, for example because of its certificate.
    TlsFailed,
    /// The server does not accept the role, its password or the address that it connects from.
    LoginRefused,
    /// The server has no database with the name in the URL.
    NoDatabase,
    /// The server, the database or the role has reached its limit of connections.
    NoFreeConnection,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            detail: None,
            hint: None,
            sqlstate: None,
            has_blocked_consumers: false,
        }
    }

    pub(crate) fn refused(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, message).with_hint(hint)
    }

    pub(crate) fn bug(cause: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Bug, cause.to_string())
            .with_hint("This is a bug in inboxd. Please report it")
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::NotFound, message)
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidData, message)
    }

    /// The error for a database that has not answered within this time.
    pub(crate) fn no_answer(within: Duration) -> Self {
        Self::new(
            ErrorKind::Unreachable,
            format!("no answer from the database within {} s", within.as_secs()),
        )
    }

    pub(crate) fn shutting_down() -> Self {
        Self::new(ErrorKind::Unreachable, "inboxd is shutting down").with_hint("Try again later")
    }

    pub(crate) fn is_disk_full(&self) -> bool {
        self.sqlstate.as_deref() == Some("53100")
    }

    /// Whether the statement has exceeded its time limit, or somebody has cancelled it.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.sqlstate.as_deref() == Some("57014")
    }

    /// Whether the statement has met another transaction's lock or change.
    pub(crate) fn is_contended(&self) -> bool {
        self.kind == ErrorKind::Busy && !self.is_cancelled()
    }

    /// Whether a comment has changed since it was read.
    pub(crate) fn is_outdated(&self) -> bool {
        self.sqlstate.as_deref() == Some("55006")
    }

    /// Whether the test insert has met a name that another `search_path` than ours may find.
    pub(crate) fn may_depend_on_search_path(&self) -> bool {
        self.sqlstate.as_deref() == Some("IX998")
    }

    pub(crate) fn is_permission_denied(&self) -> bool {
        self.sqlstate.as_deref() == Some("42501")
    }

    /// Whether the login was refused for another reason than its password, as by pg_hba.conf.
    pub(crate) fn is_unauthorized(&self) -> bool {
        self.sqlstate.as_deref() == Some("28000")
    }

    pub(crate) fn has_dependent_objects(&self) -> bool {
        self.sqlstate.as_deref() == Some("2BP01")
    }

    pub(crate) fn is_unique_violation(&self) -> bool {
        self.sqlstate.as_deref() == Some("23505")
    }

    /// The `contype` in `pg_constraint` of the violated constraint, if it can be `not valid`.
    pub(crate) fn violated_constraint_type(&self) -> Option<&'static str> {
        match self.sqlstate.as_deref()? {
            "23502" => Some("n"), // not_null_violation
            "23503" => Some("f"), // foreign_key_violation
            "23514" => Some("c"), // check_violation
            _ => None,
        }
    }

    /// The error for a client that may not read messages. A violated constraint, a failed cast or a
    /// user's trigger can quote a row, so only the classes that concern no row keep their text.
    pub(crate) fn without_values(&self) -> Self {
        const WITHOUT_ROWS: [&str; 14] = [
            "08", "0A", "25", "28", "2B", "3D", "3F", "40", "42", "53", "55", "57", "58", "IX",
        ];
        let may_quote_row = |code: &String| !WITHOUT_ROWS.iter().any(|it| code.starts_with(it));
        if !self.sqlstate.as_ref().is_some_and(may_quote_row) {
            return self.clone();
        }
        Self {
            message: "PostgreSQL has reported an error that may quote a message".into(),
            detail: None,
            hint: Some("To read it, use a token or the command line".into()),
            ..self.clone()
        }
    }

    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self {
            hint: Some(hint.into()),
            ..self
        }
    }

    /// Prefixes the message with the operation that failed, as in `set up public.inbox: …`.
    pub(crate) fn context(self, operation: impl fmt::Display) -> Self {
        Self {
            message: format!("{operation}: {}", self.message),
            ..self
        }
    }
}

impl ErrorKind {
    fn of_sqlstate(code: &str) -> Self {
        match code {
            // lock_not_available, query_canceled, deadlock_detected, object_in_use,
            // serialization_failure
            "55P03" | "57014" | "40P01" | "55006" | "40001" => Self::Busy,
            // integrity_constraint_violation, data_exception
            code if code.starts_with("23") || code.starts_with("22") => Self::InvalidData,
            // PostgreSQL is shutting down, is starting up, or has terminated the session.
            code if code.starts_with("57P") => Self::Unreachable,
            // invalid_authorization_specification, invalid_password
            "28000" | "28P01" => Self::LoginRefused,
            // invalid_catalog_name
            "3D000" => Self::NoDatabase,
            // too_many_connections
            "53300" => Self::NoFreeConnection,
            // The codes of inboxd's own SQL that have a kind of their own.
            "IX004" => Self::UnfinishedWork,
            "IX005" => Self::AcceptedTwice,
            "IX010" => Self::TableDiffers,
            // A `raise` without a code, and the other codes that inboxd's own functions raise.
            code if code == "P0001" || code.starts_with("IX") => Self::Refused,
            _ => Self::Database,
        }
    }
}

impl From<&PgDatabaseError> for Error {
    fn from(error: &PgDatabaseError) -> Self {
        let kind = match (error.code(), error.message()) {
            // Two transactions have changed one row of the catalog. This text is never translated.
            ("XX000", "tuple concurrently updated") => ErrorKind::Busy,
            (code, _) => ErrorKind::of_sqlstate(code),
        };
        Self {
            kind,
            message: error.message().to_owned(),
            detail: error.detail().map(str::to_owned),
            hint: error.hint().map(str::to_owned),
            sqlstate: Some(error.code().to_owned()),
            has_blocked_consumers: false,
        }
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        if let Some(error) = error.as_database_error()
            && let Some(error) = error.try_downcast_ref::<PgDatabaseError>()
        {
            return error.into();
        }
        match error {
            // sqlx's own message would leak a character of the password, so it is replaced.
            sqlx::Error::Configuration(_) => Self::new(
                ErrorKind::Refused,
                "the database driver cannot use the password",
            ),
            // The server has sent no error, so this counts as a failure of the connection.
            other => Self::new(ErrorKind::Unreachable, other.to_string()),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(sqlstate) = &self.sqlstate {
            write!(f, " ({sqlstate})")?;
        }
        for sentence in self.detail.iter().chain(&self.hint) {
            write!(f, ". {}", sentence.trim_end_matches('.'))?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deliberate_error_of_the_server_is_a_refusal() {
        for (sqlstate, kind) in [
            ("P0001", ErrorKind::Refused),
            ("IX002", ErrorKind::Refused),
            ("IX004", ErrorKind::UnfinishedWork),
            ("IX005", ErrorKind::AcceptedTwice),
            ("IX010", ErrorKind::TableDiffers),
            ("55P03", ErrorKind::Busy),
            ("23505", ErrorKind::InvalidData),
            ("57P01", ErrorKind::Unreachable),
            ("28P01", ErrorKind::LoginRefused),
            ("3D000", ErrorKind::NoDatabase),
            ("53300", ErrorKind::NoFreeConnection),
            ("42501", ErrorKind::Database),
            ("53100", ErrorKind::Database),
            ("ZZ999", ErrorKind::Database),
        ] {
            assert_eq!(ErrorKind::of_sqlstate(sqlstate), kind, "{sqlstate}");
        }
    }
}
