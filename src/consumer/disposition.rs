//! What each error means for the delivery: retry, dead-letter, or stop consuming for a while.

use super::{Error, ErrorKind};

/// What to do with a delivery that was not processed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Disposition {
    /// Let the broker deliver it again after a pause.
    Retry,
    /// Dead-letter it. No later delivery can succeed.
    Reject,
    /// Keep it and stop consuming for a while. The message is not at fault.
    Pause,
}

impl Error {
    /// What to do with the delivery. Never acknowledge it.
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
