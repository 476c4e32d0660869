//! The results of a message that did not fail: it is new, or it is a duplicate.

/// Whether a message is new or a duplicate, as returned by [`Inbox::claim`](super::Inbox::claim)
/// after it has tried to insert the message into the inbox.
#[must_use = "a duplicate must not be processed"]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Claim {
    /// The message is new, and its inbox row has been inserted. Do the message's work in the same
    /// transaction, and then commit.
    New,
    /// The message has already been processed, or it also occurs earlier in the same batch. Skip
    /// its work, and acknowledge it.
    Duplicate,
}

impl Claim {
    /// The outcome of a message with this claim, once its transaction has committed.
    pub(super) fn into_outcome(self) -> Outcome<()> {
        match self {
            Self::New => Outcome::Processed(()),
            Self::Duplicate => Outcome::Duplicate,
        }
    }
}

/// Whether a message was processed or was skipped as a duplicate. In both cases, acknowledge the
/// message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The handler has run, and its work is committed. Contains the value that the handler
    /// returned.
    Processed(T),
    /// The message had already been processed, so the handler did not run for it.
    Duplicate,
}

impl<T> Outcome<T> {
    /// Returns whether the message had already been processed, so that the handler did not run.
    #[must_use]
    pub fn is_duplicate(&self) -> bool {
        matches!(self, Self::Duplicate)
    }
}
