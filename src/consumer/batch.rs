//! Decides whether and how a failed batch is split, so that only the message at fault fails in the
//! end. Both `Inbox::process_batch` and the consumers for brokers follow it.

use std::{
    mem,
    ops::Range,
    time::{Duration, Instant},
};

use super::{error::Error, kind::ErrorKind, retry_rules::Blame};

/// The shortest time between two warnings about splits.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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

/// What is known about the failure of a batch, apart from its error.
#[derive(Clone, Copy, Default)]
pub(super) struct Evidence {
    /// The index of the message whose handler has failed, if that call had no other message.
    pub(super) culprit: Option<usize>,
    /// Whether the failure occurred during a call of the handler.
    pub(super) is_in_handler: bool,
    /// Whether the time limit ended the attempt before the claim had succeeded.
    pub(super) is_claim_too_slow: bool,
    /// Whether the previous attempt has failed with the same kind of error.
    pub(super) is_repeated: bool,
}

/// Whether the error may be caused by only some messages, so that a smaller batch could succeed.
///
/// 1. A batch is split if a message may be at fault. It is also split after a conflict, because a
///    smaller batch locks fewer rows.
/// 2. After a lock wait, a postponement or a commit with an unknown outcome, it is split if the
///    message is known or the error repeats.
/// 3. In an outage it keeps its size. An error only looks like an outage if it repeats although the
///    handlers are reached, as when a message crashes its session. A claim that keeps timing out
///    may be too large.
pub(super) fn is_worth_splitting(error: &Error, evidence: Evidence) -> bool {
    let has_culprit = evidence.culprit.is_some();
    match Blame::of(error.kind) {
        Blame::Message | Blame::Unclear => true,
        Blame::Nobody => error.kind == ErrorKind::Conflict || has_culprit || evidence.is_repeated,
        Blame::Outage => {
            let may_be_too_large = evidence.is_claim_too_slow || error.is_statement_timeout();
            evidence.is_repeated && (evidence.is_in_handler || may_be_too_large)
        }
    }
}

/// Limits the warnings about splits, because a faulty handler causes thousands a minute.
#[derive(Debug, Default)]
pub(super) struct SplitWarnings {
    warned_at: Option<Instant>,
    splits: u64,
}

impl SplitWarnings {
    /// Counts a split. If a warning is due, returns the number of splits since the last one.
    pub(super) fn record(&mut self, now: Instant) -> Option<u64> {
        self.splits += 1;
        if self.warned_at.is_some_and(|at| now - at < WARNING_INTERVAL) {
            return None;
        }
        self.warned_at = Some(now);
        Some(mem::take(&mut self.splits))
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

    #[test]
    fn an_hour_of_splits_gives_one_warning_a_minute() {
        let (mut warnings, start) = (SplitWarnings::default(), Instant::now());
        let counts: Vec<u64> = (0..3_600)
            .filter_map(|second| warnings.record(start + Duration::from_secs(second)))
            .collect();
        assert_eq!(counts[0], 1);
        assert_eq!(counts[1..], [60; 59]);
    }
}
