//! The count of doubled messages: the keys that an inbox has stored twice.
//!
//! The guard keeps each key in one day, so only an exposure can double a message. A run counts them
//! after each exposure, and the number is reported until an operator acknowledges it.

use serde::Deserialize;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Doubled {
    /// Whether there was an exposure since the last count.
    pub(crate) is_count_due: bool,
    /// The highest result of a count since an operator last acknowledged one.
    pub(crate) messages: i64,
}
