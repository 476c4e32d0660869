//! The kinds of errors, with their names in metrics and their texts.

/// The category of an [`Error`](super::Error), as returned by [`Error::kind`](super::Error::kind).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[error("error kind `{}`", self.label())]
#[non_exhaustive]
pub enum ErrorKind {
    /// The message cannot be processed, and a retry would not help. The cause is one of these:
    ///
    /// - The handler returned [`Failure::reject`](super::Failure::reject).
    /// - The message has no valid id.
    /// - One of the message's values does not fit its column in the inbox.
    /// - The inbox is partitioned by UUIDv7 ids, and no partition could take the message's id. See
    ///   [`Inbox::partitioned_by_message_id`](super::Inbox::partitioned_by_message_id).
    Rejected,
    /// The handler returned an error.
    Handler,
    /// PostgreSQL rejected the message's inbox row or the commit, for example because one of your
    /// own constraints was violated.
    Database,
    /// The library could not commit the transaction. The handler ignored an SQL error, ended the
    /// transaction itself, cancelled the `begin` or `commit` of a savepoint, or kept its
    /// [`HandlerTransaction`](super::HandlerTransaction) after it had returned.
    RolledBack,
    /// The handler exceeded [the time limit](super::Inbox::with_timeout) of its transaction, or the
    /// server's `idle_in_transaction_session_timeout` or `transaction_timeout`.
    TimedOut,
    /// A statement timed out, exceeded a limit of the server, or needs a table, column or privilege
    /// that is missing.
    ///
    /// The cause can affect all messages, as during a migration or an overload, or only this
    /// message.
    Blocked,
    /// The inbox has no partition for the message.
    NoPartition,
    /// A lock could not be obtained within the lock timeout. Another transaction may be processing
    /// the same message.
    Locked,
    /// The transaction failed with a deadlock or a serialisation failure, and retries did not help.
    Conflict,
    /// The handler returned [`Failure::retry_after`](super::Failure::retry_after).
    Postponed,
    /// The connection was lost during COMMIT, so the transaction may or may not have committed.
    ///
    /// Retry the message before you acknowledge it. If the transaction did commit, the retry is
    /// skipped as a duplicate.
    CommitUnknown,
    /// The database cannot be reached, does not accept writes, or is overloaded.
    Unavailable,
    /// The connection was refused because the database or the role does not exist, or because a TLS
    /// certificate was not accepted.
    Refused,
    /// The consumer is configured or called incorrectly. Possible causes include these:
    ///
    /// - The database password is wrong.
    /// - The connection pool has been closed.
    /// - The columns that the consumer sets do not match the inbox table.
    /// - A consumer with another name already uses the inbox, or that cannot be checked.
    /// - [`Inbox::claim_batch`](super::Inbox::claim_batch) was called with more than
    ///   [`Inbox::MAX_BATCH`](super::Inbox::MAX_BATCH) messages.
    Misconfigured,
    /// The broker has rejected the consumer, or holds a message that the broker's client library
    /// cannot parse.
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
                "the transaction was rolled back instead of committed; a handler must return any \
                 SQL error that occurs, must not end its transaction or cancel the begin or commit \
                 of a savepoint, and must not keep the transaction after returning"
            }
            Self::TimedOut => "the handler was too slow",
            Self::Blocked => "the database could not run a statement",
            Self::NoPartition => {
                "the inbox has no partition for this message; run `inboxd status`, and if the \
                 message has an expired UUIDv7 id, see Inbox::partitioned_by_message_id"
            }
            Self::Locked => {
                "another transaction is processing this message, or holds a lock that is needed to \
                 process it; the message must be retried"
            }
            Self::Conflict => "the transaction conflicted with a concurrent transaction",
            Self::Postponed => "the handler postponed the message",
            Self::CommitUnknown => {
                "the connection was lost during COMMIT, so the outcome is unknown; the message \
                 must be retried, and is skipped as a duplicate if the commit succeeded"
            }
            Self::Unavailable => "the database is not available",
            Self::Refused => "cannot log in to the database",
            Self::Misconfigured => "the consumer is misconfigured",
            Self::Broker => "cannot consume from the broker",
        }
    }
}
