//! The state of an inbox's guard, and its transitions. It is stored as the function's comment.
//!
//! Invariant: every message from before `filter.until` is in the filter, and no transaction can
//! add one.

use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};

use super::{Bound, QualifiedName, Range, Relation, Table, marker};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct GuardState {
    /// The name of the inbox in the function's text.
    pub(crate) table: QualifiedName,
    /// The seed of the hashes in locks and filter. Each inbox has its own.
    pub(crate) seed: i64,
    /// Earlier rows are refused.
    pub(crate) first_open: Bound,
    /// One partition takes all rows from `filter.until` to here, so they may take the fast path.
    pub(crate) fast_until: Bound,
    pub(crate) filter: Filter,
    /// The transactions that may use an older function. `None` until they have been listed.
    pub(crate) old_writers: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Filter {
    /// The end of the name of its table.
    pub(crate) number: u32,
    pub(crate) buckets: i64,
    pub(crate) until: Bound,
    /// [`Relation::attachment`] of each partition when it was built.
    pub(crate) attachments: Vec<String>,
}

impl GuardState {
    /// A guard that accepts rows of all days and searches everywhere.
    pub(crate) fn new(table: QualifiedName, seed: i64, filter_number: u32) -> Self {
        let filter = Filter {
            number: filter_number,
            buckets: 1,
            until: Bound::Min,
            attachments: Vec::new(),
        };
        Self {
            table,
            seed,
            first_open: Bound::Min,
            fast_until: Bound::Min,
            filter,
            old_writers: None,
        }
    }

    pub(crate) fn of(table: &Table) -> Option<Self> {
        marker::decode(table.guard.as_ref()?.comment.as_ref()?)
    }

    /// The first step of closing days.
    pub(crate) fn refuse_before(mut self, instant: DateTime<Utc>) -> Self {
        self.first_open = self.first_open.max(Bound::At(instant));
        self
    }

    /// The second step of closing days, after the old writers have ended.
    pub(crate) fn use_filter(mut self, filter: Filter, partitions: &[Relation]) -> Self {
        let day_end = filter
            .until
            .instant()
            .map(|start| Bound::At(start + TimeDelta::days(1)));
        let plain = partitions
            .iter()
            .filter(|partition| !partition.is_partitioned);
        let mut ranges = plain.filter_map(Relation::range);
        let in_one =
            |end: &Bound| ranges.any(|range| range.from <= filter.until && *end <= range.to);
        self.fast_until = day_end.filter(in_one).unwrap_or(Bound::Min);
        self.filter = filter;
        self
    }

    /// The first step of opening days again.
    pub(crate) fn search_from(mut self, from: Bound) -> Self {
        self.filter.until = self.filter.until.min(from);
        self.fast_until = Bound::Min;
        self
    }

    /// The second step of opening days again, after the old writers have ended.
    pub(crate) fn accept_from(mut self, from: Bound) -> Self {
        self.first_open = self.first_open.min(from);
        self
    }
}

impl Filter {
    /// Whether the guard relies on this filter for some messages of the range.
    pub(crate) fn covers(&self, range: Range) -> bool {
        range.from < self.until
    }

    /// Whether the guard would miss the messages of a partition that was attached later.
    pub(crate) fn misses(&self, partition: &Relation) -> bool {
        !self.attachments.contains(&partition.attachment)
            && !partition.is_detach_pending
            && partition.range().is_some_and(|range| self.covers(range))
    }

    /// Whether the next filter may be a copy of this one. A default partition or a partition with
    /// partitions of its own can gain old rows unnoticed.
    pub(crate) fn is_complete(&self, partitions: &[Relation]) -> bool {
        partitions.iter().all(|partition| {
            partition
                .range()
                .is_some_and(|range| !(partition.is_partitioned && self.covers(range)))
                && !self.misses(partition)
        })
    }
}
