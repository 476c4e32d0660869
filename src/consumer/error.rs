//! The one error type of consumers. No other module of the library matches SQLSTATEs.

use std::{error::Error as StdError, fmt};

use sqlx::postgres::PgDatabaseError;

/// Any error, as handlers return it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// Why a message was not processed. Its work and its record in the inbox are rolled back, unless
/// the kind is [`ErrorKind::CommitUnknown`].
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    source: Option<BoxError>,
}

/// The cause of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Another transaction is processing the message. Whether it will commit is not known.
    InProgress,
    /// The inbox has no partition for the message.
    NoPartition,
    /// The id's own time is outside the days of an inbox that is partitioned by `message_id`.
    OutsideRetention,
    /// A batch exceeds [`Inbox::MAX_BATCH`](super::Inbox::MAX_BATCH), or the server's lock table is
    /// full.
    TooManyMessages,
    /// A deadlock or a serialization failure, also after several attempts.
    Conflict,
    /// The handler returned an error.
    Handler,
    /// The server rolled back instead of committing.
    RolledBack,
    /// The connection was lost during COMMIT. The next delivery's insert shows whether the work was
    /// done.
    CommitUnknown,
    /// The database cannot be reached, does not accept writes, or is overloaded.
    Unavailable,
    /// The inbox cannot take any message until somebody corrects it: a table or a privilege is
    /// missing.
    Unusable,
    /// The server refused the message for another reason, such as a constraint of your own.
    Database,
}

impl Error {
    /// The cause.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(super) fn new(kind: ErrorKind) -> Self {
        Self { kind, source: None }
    }

    pub(super) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.kind = kind;
        self
    }

    /// An error of a handler. The causes that the library handles itself are looked for in its
    /// chain of sources.
    pub(super) fn from_handler(error: BoxError) -> Self {
        let mut chain =
            std::iter::successors(Some(&*error as &(dyn StdError + 'static)), |&error| {
                error.source()
            });
        let kind = match chain.find_map(|error| error.downcast_ref()).map(kind_of) {
            Some(kind @ (ErrorKind::Conflict | ErrorKind::Unavailable)) => kind,
            _ => ErrorKind::Handler,
        };
        Self {
            kind,
            source: Some(error),
        }
    }

    /// An error that the server or the connection gave in answer to COMMIT.
    pub(super) fn from_commit(error: sqlx::Error) -> Self {
        let kind = match kind_of(&error) {
            ErrorKind::Unavailable => ErrorKind::CommitUnknown,
            ErrorKind::Conflict => ErrorKind::Conflict,
            _ => ErrorKind::RolledBack,
        };
        Self::from(error).with_kind(kind)
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        Self {
            kind: kind_of(&error),
            source: Some(error.into()),
        }
    }
}

fn kind_of(error: &sqlx::Error) -> ErrorKind {
    let error = match error {
        sqlx::Error::Database(error) => error,
        sqlx::Error::Io(_)
        | sqlx::Error::Tls(_)
        | sqlx::Error::Protocol(_)
        | sqlx::Error::PoolTimedOut
        | sqlx::Error::PoolClosed
        | sqlx::Error::WorkerCrashed => return ErrorKind::Unavailable,
        _ => return ErrorKind::Database,
    };
    match error.code().as_deref().unwrap_or_default() {
        "55P03" => ErrorKind::InProgress,
        "40001" | "40P01" => ErrorKind::Conflict,
        "53200" => ErrorKind::TooManyMessages,
        "23514" if error.constraint().is_none() => ErrorKind::NoPartition,
        "25P02" => ErrorKind::RolledBack,
        // The day is closed, a column must not be null, or a schema is missing.
        "IX002" | "23502" | "3F000" => ErrorKind::Unusable,
        // A standby, and sessions that the server ends after a timeout.
        "25006" | "25P03" | "25P04" => ErrorKind::Unavailable,
        code => match code.get(..2) {
            // A missing table, column, function or privilege.
            Some("42") => ErrorKind::Unusable,
            // Lost connections, a lack of resources, the intervention of an operator, and errors of
            // the system.
            Some("08" | "53" | "57" | "58") => ErrorKind::Unavailable,
            _ => ErrorKind::Database,
        },
    }
}

impl ErrorKind {
    /// The cause and the remedy.
    fn description(self) -> &'static str {
        match self {
            Self::InProgress => {
                "another transaction is processing this message; do not acknowledge it, so that \
                 it is delivered again"
            }
            Self::NoPartition => {
                "the inbox has no partition for this message; check `inboxd status`"
            }
            Self::OutsideRetention => {
                "the message id is not a UUIDv7 of a day that the inbox keeps; the message may \
                 have been processed before"
            }
            Self::TooManyMessages => {
                "too many messages at once; use smaller batches, or raise \
                 max_locks_per_transaction on the server"
            }
            Self::Conflict => "the transaction conflicted with others in every attempt",
            Self::Handler => "the handler failed",
            Self::RolledBack => {
                "the server rolled back instead of committing; a handler must return the SQL \
                 errors that it meets, and must \
                 not end or keep its transaction"
            }
            Self::CommitUnknown => {
                "the connection was lost during COMMIT; do not acknowledge it; the next \
                 delivery shows the result"
            }
            Self::Unavailable => "the database is not available",
            Self::Unusable => {
                "the inbox cannot take messages; check its table, its columns and the role's \
                 privileges"
            }
            Self::Database => "the database refused the message",
        }
    }

    /// The value of the metric label `result`.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::InProgress => "in_progress",
            Self::NoPartition => "no_partition",
            Self::OutsideRetention => "outside_retention",
            Self::TooManyMessages => "too_many_messages",
            Self::Conflict => "conflict",
            Self::Handler => "handler",
            Self::RolledBack => "rolled_back",
            Self::CommitUnknown => "commit_unknown",
            Self::Unavailable => "unavailable",
            Self::Unusable => "unusable",
            Self::Database => "database",
        }
    }
}

/// Cause and remedy, followed by everything that the source reports.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.description())?;
        for error in std::iter::successors(self.source(), |&error| error.source()) {
            // The text of a sqlx::Error contains that of its sources, but not everything that the
            // server reported.
            let sqlx_error = error.downcast_ref::<sqlx::Error>();
            let server_error = sqlx_error.and_then(sqlx::Error::as_database_error);
            match server_error.and_then(|error| error.try_downcast_ref::<PgDatabaseError>()) {
                Some(error) => write_server_error(f, error)?,
                None => write!(f, ": {error}")?,
            }
            if sqlx_error.is_some() {
                break;
            }
        }
        Ok(())
    }
}

fn write_server_error(f: &mut fmt::Formatter<'_>, error: &PgDatabaseError) -> fmt::Result {
    write!(f, ": {} ({})", error.message(), error.code())?;
    for addition in [error.detail(), error.hint()].into_iter().flatten() {
        write!(f, "; {addition}")?;
    }
    Ok(())
}

impl StdError for Error {
    /// The handler's error, or that of the database.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source
            .as_deref()
            .map(|error| error as &(dyn StdError + 'static))
    }
}
