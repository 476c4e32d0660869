//! The kinds of errors, with their names in metrics and their texts.

/// The cause of an [`Error`](super::Error).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[error("error kind `{}`", self.label())]
#[non_exhaustive]
pub enum ErrorKind {
    /// The handler returned [`Failure::reject`](super::Failure::reject), the message has no valid
    /// id, a value does not fit its column of the inbox, or the timestamp of a UUIDv7 is outside
    /// the inbox's retention.
    Rejected,
    /// The handler returned an error.
    Handler,
    /// The server refused the inbox row or the commit, for example for a constraint of your own.
    Database,
    /// The handler ignored an SQL error, or ended or kept its transaction.
    RolledBack,
    /// The server ended the session, because the handler took longer than
    /// `idle_in_transaction_session_timeout` or `transaction_timeout` allows.
    TimedOut,
    /// A statement timed out, exceeded a limit of the server, or lacks a table, column or
    /// privilege. That may be a migration or an overload, or may concern only this message.
    Blocked,
    /// The inbox has no partition for the message.
    NoPartition,
    /// A lock was not granted in time. Another transaction may be processing this message.
    Locked,
    /// The transaction hit a deadlock or a serialization failure, and retries did not help.
    Conflict,
    /// The handler returned [`Failure::retry_after`](super::Failure::retry_after).
    Postponed,
    /// The connection was lost during COMMIT. If it did commit, the redelivery is a duplicate.
    CommitUnknown,
    /// The database cannot be reached, does not accept writes, or is overloaded.
    Unavailable,
    /// The database or the role does not exist, or a certificate is not accepted.
    Refused,
    /// The password is wrong, the pool is closed, the columns do not match the inbox table, a
    /// consumer of another name uses the inbox, or a claim exceeds
    /// [`Inbox::MAX_BATCH`](super::Inbox::MAX_BATCH).
    Misconfigured,
    /// The broker refuses the consumer, or has a message that its client library cannot parse.
    Broker,
}

impl ErrorKind {
    /// The name of the kind in metrics and spans.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Handler => "handler",
            Self::Database => "database",
            Self::RolledBack => "rolled_back",
            Self::TimedOut => "timed_out",
            Self::Blocked => "blocked",
            Self::NoPartition => "no_partition",
            Self::Locked => "locked",
            Self::Conflict => "conflict",
            Self::Postponed => "postponed",
            Self::CommitUnknown => "commit_unknown",
            Self::Unavailable => "unavailable",
            Self::Refused => "refused",
            Self::Misconfigured => "misconfigured",
            Self::Broker => "broker",
        }
    }

    /// The beginning of an error's text: the cause, and its remedy if there is a general one.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Rejected => "the message was rejected",
            Self::Handler => "the handler failed",
            Self::Database => "the database refused the message",
            Self::RolledBack => {
                "the server rolled back instead of committing; a handler must return the SQL \
                 errors that it meets, and must not end or keep its transaction"
            }
            Self::TimedOut => {
                "the handler took longer than the server allows; make it faster, or raise \
                 idle_in_transaction_session_timeout or transaction_timeout for its role"
            }
            Self::Blocked => "the database cannot run a statement",
            Self::NoPartition => {
                "the inbox has no partition for this message; check `inboxd status`, and see \
                 Inbox::partitioned_by_message_id if ids are UUIDv7"
            }
            Self::Locked => {
                "another transaction is processing this message, or holds a lock that it needs; \
                 do not acknowledge the message"
            }
            Self::Conflict => "the transaction collided with others",
            Self::Postponed => "the handler postponed the message",
            Self::CommitUnknown => {
                "the connection was lost during COMMIT; do not acknowledge the message; the next \
                 delivery shows the result"
            }
            Self::Unavailable => "the database is not available",
            Self::Refused => "cannot log in to the database",
            Self::Misconfigured => "the consumer's settings are wrong",
            Self::Broker => "cannot consume from the broker",
        }
    }
}
