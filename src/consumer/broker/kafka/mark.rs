//! Facts about a partition's log that stay true unless the log is cut or replaced: in a log that
//! only grows, the first offset at or after a fixed time never falls.

use std::cmp::Reverse;

/// How long before `read` a mark has its anchor. This is a part of the stored format.
pub(super) const ANCHOR_AGE_MS: i64 = 60 * 60 * 1_000;

/// Every record before `offset` is older than `time_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fact {
    pub(super) time_ms: i64,
    pub(super) offset: i64,
}

impl Fact {
    /// Whether this covers more records, or the same ones with an earlier time.
    fn is_stronger_than(self, other: Self) -> bool {
        (self.offset, Reverse(self.time_ms)) > (other.offset, Reverse(other.time_ms))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    /// Just after the newest record received, whose timestamp can lag behind the clock.
    pub(super) read: Fact,
    /// At the consumer's clock. This also covers prefetched records and transaction markers.
    pub(super) seen: Fact,
    /// The first offset at or after [`ANCHOR_AGE_MS`] before `read`. If the log still has the
    /// same, it was only cut. Otherwise it may be another log.
    pub(super) anchor: i64,
}

impl Mark {
    /// Where the log appears to be cut, if these are its first offsets at the mark's times.
    pub(super) fn apparent_cut(self, at_read: i64, at_seen: i64) -> Option<i64> {
        [(at_read, self.read), (at_seen, self.seen)]
            .into_iter()
            .filter_map(|(present, fact)| (present < fact.offset).then_some(present))
            .min()
    }

    /// Takes over the stronger facts of a later mark of the same log. An idle partition keeps its
    /// mark, and so needs no commits.
    pub(super) fn updated_by(mut self, later: Self) -> Self {
        if later.read.is_stronger_than(self.read) {
            (self.read, self.anchor) = (later.read, later.anchor);
        }
        if later.seen.is_stronger_than(self.seen) {
            self.seen = later.seen;
        }
        self
    }

    /// The numbers of the stored format, in their order.
    pub(super) fn to_numbers(self) -> [i64; 5] {
        let Self { read, seen, anchor } = self;
        [anchor, read.time_ms, read.offset, seen.time_ms, seen.offset]
    }

    pub(super) fn from_numbers(numbers: &[i64]) -> Option<Self> {
        let [anchor, read_ms, read, seen_ms, seen] = numbers.try_into().ok()?;
        let fact = |time_ms, offset| Fact { time_ms, offset };
        Some(Self {
            read: fact(read_ms, read),
            seen: fact(seen_ms, seen),
            anchor,
        })
    }
}
