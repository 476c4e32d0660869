//! The questions about an [`Error`] that only a broker's consumer asks.

use crate::consumer::{Error, ErrorKind, failure::Request};

impl Error {
    /// Whether the message was rejected with `Failure::reject`. Any other rejection is only a
    /// suspicion, because a wrong setting or a changed inbox rejects every message in the same way.
    pub(super) fn is_final_rejection(&self) -> bool {
        self.kind == ErrorKind::Rejected && matches!(self.find(), Some(Request::Reject(_)))
    }
}
