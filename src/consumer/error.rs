//! The error type of the consumer library, and its kinds.

use std::{error::Error as StdError, fmt, sync::Arc, time::Duration};

use super::{cause, failure::Request};

/// A boxed error of any type. A handler's error must convert into it.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The reason why a message was not processed. The handler's work and the inbox row are rolled
/// back, unless the kind is [`ErrorKind::CommitUnknown`].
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
    /// The inbox is partitioned by `message_id`, and the id's timestamp is outside its retention.
    OutsideRetention,
    /// A batch exceeds [`Inbox::MAX_BATCH`](super::Inbox::MAX_BATCH), or the server's lock table is
    /// full.
    TooManyMessages,
    /// The transaction hit a deadlock or a serialization failure, and retries did not help.
    Conflict,
    /// The handler returned an error.
    Handler,
    /// The handler returned [`Failure::reject`](super::Failure::reject), or a value of the message
    /// does not fit its column of the inbox.
    Rejected,
    /// The handler returned [`Failure::retry_after`](super::Failure::retry_after).
    Postponed,
    /// A handler's statement timed out or lacks a table, column or privilege, as in a migration.
    Blocked,
    /// The server rolled back instead of committing.
    RolledBack,
    /// The connection was lost during COMMIT. If it did commit, the redelivery is a duplicate.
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
    /// Returns the category of this error.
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

/// Prints the cause and remedy, followed by the messages of all underlying errors.
impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = self.kind.description().to_owned();
        let mut previous = String::new();
        for error in cause::chain(self).skip(1) {
            // Skip a source whose text the previous error has already included.
            let part = error.to_string();
            if !previous.contains(&part) {
                text = format!("{text}: {part}");
            }
            previous = part;
        }
        let Some(error) = cause::server_error(self) else {
            return f.write_str(&text);
        };
        // sqlx omits the SQLSTATE, DETAIL and HINT, and adds a useless C source line number.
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
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source
            .as_deref()
            .map(|error| error as &(dyn StdError + 'static))
    }
}
