//! The one error type of consumers.

use std::{error::Error as StdError, fmt, sync::Arc, time::Duration};

use super::{cause, failure::Request};

/// Any error, as handlers return it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// Why a message was not processed. Its work and its record in the inbox are rolled back, unless
/// the kind is [`ErrorKind::CommitUnknown`].
#[derive(Debug, Clone)]
pub struct Error {
    kind: ErrorKind,
    source: Option<Arc<dyn StdError + Send + Sync>>,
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
    /// The handler returned [`Failure::reject`](super::Failure::reject), or a value of the message
    /// does not fit its column of the inbox.
    Rejected,
    /// The handler returned [`Failure::retry_after`](super::Failure::retry_after).
    Postponed,
    /// A statement of the handler timed out, or lacks a table, a column or a privilege. That
    /// happens during a migration.
    Blocked,
    /// The server rolled back instead of committing.
    RolledBack,
    /// The connection was lost during COMMIT. The next delivery's insert shows whether the work was
    /// done.
    CommitUnknown,
    /// The database cannot be reached, does not accept writes, or is overloaded.
    Unavailable,
    /// The inbox cannot take messages until somebody corrects it: a table or a privilege is
    /// missing, a row-security policy refuses the row, or a sequence has outgrown its column.
    Unusable,
    /// The server refused the message for another reason, such as a constraint of your own.
    Database,
    /// The password is wrong, the pool is closed, or the columns do not match the inbox table.
    Misconfigured,
    /// The broker refuses the consumer, for example because of a wrong password or a missing queue.
    Broker,
}

impl Error {
    /// The cause.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// The pause that the handler asked for, if the kind is [`ErrorKind::Postponed`].
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        match cause::find(self)? {
            Request::RetryAfter(pause, _) => Some(*pause),
            _ => None,
        }
    }

    pub(super) fn new(kind: ErrorKind) -> Self {
        Self { kind, source: None }
    }

    pub(super) fn caused_by(kind: ErrorKind, source: impl Into<BoxError>) -> Self {
        let source = Some(source.into().into());
        Self { kind, source }
    }

    pub(super) fn with_kind(mut self, kind: ErrorKind) -> Self {
        self.kind = kind;
        self
    }

    pub(super) fn from_handler(error: BoxError) -> Self {
        Self::caused_by(cause::in_handler(&*error), error)
    }
}

impl From<sqlx::Error> for Error {
    fn from(error: sqlx::Error) -> Self {
        Self::caused_by(cause::in_claim(&error), error)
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
                "the inbox has no partition for this message; check `inboxd status`, and see \
                 Inbox::partitioned_by_message_id if ids are UUIDv7"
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
            Self::Rejected => "the message was rejected",
            Self::Postponed => "the handler postponed the message",
            Self::Blocked => "the database cannot run the handler's statements now",
            Self::Misconfigured => "the consumer's settings are wrong",
            Self::Broker => "cannot consume from the broker",
            Self::RolledBack => {
                "the server rolled back instead of committing; a handler must return the SQL \
                 errors that it meets, and must not end or keep its transaction"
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
            Self::Rejected => "rejected",
            Self::Postponed => "postponed",
            Self::Blocked => "blocked",
            Self::Misconfigured => "misconfigured",
            Self::Broker => "broker",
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
        let mut text = self.kind.description().to_owned();
        let mut previous = String::new();
        for error in cause::chain(self).skip(1) {
            // Many errors repeat the text of their source.
            let part = error.to_string();
            if !previous.contains(&part) {
                text = format!("{text}: {part}");
            }
            previous = part;
        }
        let Some(error) = cause::server_error(self) else {
            return f.write_str(&text);
        };
        // sqlx leaves out code, detail and hint, and adds a line of the server's source.
        let message = format!("{} ({})", error.message(), error.code());
        let text = text.replace("error returned from database: ", "");
        f.write_str(&text.replace(&error.to_string(), &message))?;
        for addition in [error.detail(), error.hint()].into_iter().flatten() {
            write!(f, "; {addition}")?;
        }
        Ok(())
    }
}

impl StdError for Error {
    /// The handler's error, or that of the database.
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source
            .as_deref()
            .map(|error| error as &(dyn StdError + 'static))
    }
}
