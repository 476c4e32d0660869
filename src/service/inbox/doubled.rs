//! The count of doubled messages: the keys that an inbox has stored twice.
//!
//! The guard keeps each key in one partition, so only a deduplication gap or a restore, which
//! creates the guard last, can double a message. A run counts them after either, and the number is
//! reported until an operator acknowledges it.

use serde::Deserialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Doubled {
    /// Whether there was a deduplication gap or a restore since the last count.
    pub(crate) is_count_due: bool,
    /// The highest result of a count since an operator last acknowledged one.
    pub(crate) messages: i64,
}
