//! What each error means for the delivery: retry, dead-letter, or stop consuming for a while.

use super::{Error, ErrorKind};

/// What to do with a delivery that was not processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Disposition {
    /// Let the broker redeliver the message after a pause.
    Retry,
    /// Dead-letter the message, because no later delivery can succeed.
    Reject,
    /// Keep the message and stop consuming for a while. The message is not at fault.
    Pause,
}

impl Error {
    /// Returns what to do with the failed delivery. Never acknowledge it as processed.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        match self.kind() {
            ErrorKind::OutsideRetention | ErrorKind::Rejected => Disposition::Reject,
            ErrorKind::NoPartition
            | ErrorKind::Unavailable
            | ErrorKind::Unusable
            | ErrorKind::Blocked
            | ErrorKind::Misconfigured
            | ErrorKind::Broker => Disposition::Pause,
            ErrorKind::InProgress
            | ErrorKind::TooManyMessages
            | ErrorKind::Conflict
            | ErrorKind::Handler
            | ErrorKind::Postponed
            | ErrorKind::RolledBack
            | ErrorKind::CommitUnknown
            | ErrorKind::Database => Disposition::Retry,
        }
    }
}
