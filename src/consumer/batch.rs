//! Splits a batch that has failed, so that only the message at fault fails in the end.

use std::ops::Range;

use super::{kind::ErrorKind, retry_rules::Blame};

/// Returns the parts in which a failed batch is tried again. The message whose handler has failed
/// gets a part of its own. If that message is not known, the batch is halved.
pub(super) fn split(len: usize, culprit: Option<usize>) -> Vec<Range<usize>> {
    let mut parts = match culprit {
        Some(index) => vec![0..index, index..index + 1, index + 1..len],
        None => vec![0..len / 2, len / 2..len],
    };
    parts.retain(|part| !part.is_empty());
    parts
}

/// Whether the error may be caused by only some messages, so that a smaller batch could succeed.
pub(super) fn is_worth_splitting(kind: ErrorKind) -> bool {
    match Blame::of(kind) {
        Blame::Message | Blame::Unclear => true,
        // A smaller batch locks fewer rows, so it is less likely to conflict again.
        Blame::Nobody => kind == ErrorKind::Conflict,
        Blame::Outage => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_culprit_gets_a_part_of_its_own_and_otherwise_the_batch_is_halved() {
        assert_eq!(split(5, None), [0..2, 2..5]);
        assert_eq!(split(5, Some(0)), [0..1, 1..5]);
        assert_eq!(split(5, Some(2)), [0..2, 2..3, 3..5]);
        assert_eq!(split(5, Some(4)), [0..4, 4..5]);
    }
}
