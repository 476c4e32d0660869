//! Decides whether an error of the database or of a handler is retried. Its kind alone decides:
//!
//! 1. A rejected message is not retried.
//! 2. After another fault of the message or its handler, it is retried and uses up an attempt.
//! 3. After a lock wait, a conflict, a postponement or a commit with an unknown outcome, it is
//!    retried and uses up no attempt.
//! 4. After an outage, or an error that may be one, the caller pauses before it retries. That uses
//!    up no attempt either.
//!
//! `Inbox::process` itself retries only conflicts, and returns all other errors to its caller. A
//! broker's consumer applies all four rules, within the limits of
//! `broker/retrying/retry_limits.rs`, and with two exceptions:
//!
//! - If the error shows that its settings are wrong, the consumer stops instead of retrying.
//! - While every message fails, it retries a message that the library has rejected, because a
//!   changed inbox rejects all messages alike. A handler's `Failure::reject` is always final.

use super::kind::ErrorKind;

/// What your code should do with a message after an error, as returned by
/// [`Error::disposition`](super::Error::disposition).
///
/// **On Kafka, retry the same record or exit.** Kafka has no negative acknowledgement: if you
/// continue to the next record, the commit of its offset skips the failed one, which is then lost.
///
/// Each variant lists the kinds of error that lead to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Disposition {
    /// Process the same message again after a delay, and do not acknowledge it until then. On
    /// RabbitMQ or NATS, you can send a negative acknowledgement instead.
    ///
    /// - [`ErrorKind::Handler`]
    /// - [`ErrorKind::Database`]
    /// - [`ErrorKind::RolledBack`]
    /// - [`ErrorKind::TimedOut`]
    /// - [`ErrorKind::Locked`]
    /// - [`ErrorKind::Conflict`]
    /// - [`ErrorKind::Postponed`]
    /// - [`ErrorKind::CommitUnknown`]
    Retry,
    /// Move the message to a dead-letter queue, because no later delivery can succeed.
    ///
    /// - [`ErrorKind::Rejected`]
    Reject,
    /// Stop consuming for a while, and then process the same message again. The message itself
    /// is probably not the cause of the error.
    ///
    /// - [`ErrorKind::Blocked`]
    /// - [`ErrorKind::NoPartition`]
    /// - [`ErrorKind::Unavailable`]
    /// - [`ErrorKind::Refused`]
    /// - [`ErrorKind::Misconfigured`]
    /// - [`ErrorKind::Broker`]
    Pause,
}

impl Disposition {
    pub(super) fn of(kind: ErrorKind) -> Self {
        if kind == ErrorKind::Rejected {
            return Self::Reject;
        }
        match Blame::of(kind) {
            Blame::Message | Blame::Nobody => Self::Retry,
            Blame::Unclear | Blame::Outage => Self::Pause,
        }
    }
}

/// The cause of a failure, as far as it matters for retries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    /// The message or its handler. The failure uses up an attempt.
    Message,
    /// An outage, unless other messages are committed while this one keeps failing.
    Unclear,
    /// Nobody. The message only has to wait for its turn.
    Nobody,
    /// The database, the broker or the settings. No message can be processed.
    Outage,
}

impl Blame {
    pub(super) fn of(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Rejected
            | ErrorKind::Handler
            | ErrorKind::Database
            | ErrorKind::RolledBack
            | ErrorKind::TimedOut => Self::Message,
            ErrorKind::Blocked | ErrorKind::NoPartition => Self::Unclear,
            ErrorKind::Locked
            | ErrorKind::Conflict
            | ErrorKind::Postponed
            | ErrorKind::CommitUnknown => Self::Nobody,
            ErrorKind::Unavailable
            | ErrorKind::Refused
            | ErrorKind::Misconfigured
            | ErrorKind::Broker => Self::Outage,
        }
    }
}
