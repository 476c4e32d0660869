//! The results of a message that did not fail: it is new, or it is a duplicate.

/// The result of inserting a message into the inbox: the message is new or a duplicate.
#[must_use = "a duplicate must not be processed"]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Claim {
    /// The message is new and is now recorded. Do its work in the same transaction, and commit.
    New,
    /// The message was processed before, or occurs earlier in the same batch. Acknowledge it.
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

/// Whether a message was processed or skipped as a duplicate. Acknowledge it in both cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome<T> {
    /// The handler's work is committed. The value is the handler's result.
    Processed(T),
    /// The message was processed before. The handler did not run.
    Duplicate,
}
