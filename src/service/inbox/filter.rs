//! The duplicate filter: a table with a fingerprint (4 bytes of hash) of each key in the closed
//! partitions. `filter_planner.rs` decides what the next filter contains.
//!
//! Invariant: each stored key with an `inbox_day` before [`Filter::until`] has its fingerprint in
//! its bucket, or that bucket has no row.
//!
//! A bucket is one `bytea`. It holds the fingerprints of each [`Segment`], oldest first. They are
//! followed by a 2-byte offset for each segment but the last, which says where that segment ends.
//! The guard searches the whole value, and an accidental match only costs it a search.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Bound, Day, Range};
use crate::service::format::count;

/// The description of a filter table. It is part of the guard's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Filter {
    /// The suffix of the filter's table name, such as 3 for `inbox_filter_3`.
    pub(crate) number: u32,
    pub(crate) buckets: i64,
    /// The filter covers every `inbox_day` before this day.
    pub(crate) until: Day,
    /// The `Parent::table_version` of the inbox for which the filter was built.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) table_version: Option<String>,
    /// The latest future day that had rows when the guard was last reset, as [`Day::number`], or 0.
    pub(crate) latest_day: i64,
    /// The segments of each bucket, oldest first.
    pub(crate) segments: Vec<Segment>,
    /// The number of buckets that have no row, because they were overfull.
    pub(crate) missing_buckets: i64,
}

impl Filter {
    /// Whether the filter covers the whole range, so that a new message is not searched for there.
    pub(crate) fn covers_all_of(&self, range: Range) -> bool {
        range.ends_by(self.until.start())
    }

    /// Whether more than 1% of the buckets have no row.
    pub(crate) fn misses_many_buckets(&self) -> bool {
        are_many_missing(self.missing_buckets, self.buckets)
    }

    /// Whether the filter may have come here with a restore or `pg_upgrade`.
    pub(crate) fn is_restored(&self, table_version: &str) -> bool {
        self.table_version.as_deref() != Some(table_version)
    }
}

/// Whether more than 1% of the buckets have no row.
pub(super) fn are_many_missing(missing: i64, buckets: i64) -> bool {
    missing * 100 > buckets
}

/// The progress of building the duplicate filter, a table of message key hashes that speeds up the
/// check for duplicates. Duplicates are still detected during the build, but inserts are slower
/// until the filter covers all closed partitions, which are those that no longer accept new rows.
#[derive(Debug, Clone, Copy, Default, Serialize, ToSchema)]
pub(crate) struct FilterProgress {
    /// The number of closed partitions whose message keys are in the duplicate filter.
    pub(crate) covered_partitions: u32,
    /// The number of closed partitions, which are those that no longer accept new rows.
    pub(crate) closed_partitions: u32,
    /// The number of partitions that each insert searches until the filter is complete. Empty
    /// partitions for future days are not counted.
    pub(crate) searched_partitions: usize,
}

impl fmt::Display for FilterProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the duplicate filter covers {} of {} closed partitions so far, and each insert \
             searches {}",
            self.covered_partitions,
            self.closed_partitions,
            count(self.searched_partitions, "partition")
        )
    }
}

/// The fingerprints of consecutive partitions, which leave the filter together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Segment {
    /// The start of the first partition. It is [`Bound::Min`] for an adopted table.
    pub(crate) from: Bound,
    pub(crate) until: Day,
    /// An estimate, which is only used to choose the number of buckets.
    pub(crate) messages: i64,
    /// An estimate of the surplus fingerprints that the splitting of buckets has left behind.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) copies: i64,
}

fn is_zero(number: &i64) -> bool {
    *number == 0
}

impl Segment {
    pub(crate) fn range(self) -> Range {
        Range {
            from: self.from,
            to: Bound::At(self.until.start()),
        }
    }

    pub(super) fn fingerprints(self) -> i64 {
        self.messages + self.copies
    }

    /// The number of days that it spans. `None` if it has no first day.
    pub(super) fn days(self) -> Option<i64> {
        let first = Day::containing(self.from.instant()?);
        Some(self.until.number() - first.number())
    }

    /// Joins this segment with the next one, unless the result would span more than `max_days`.
    /// Two parts of one partition are always joined.
    pub(super) fn joined_with(self, next: Self, max_days: i64) -> Option<Self> {
        let joined = Self {
            from: self.from,
            until: next.until,
            messages: self.messages + next.messages,
            copies: self.copies + next.copies,
        };
        let fits = joined.days().is_some_and(|days| days <= max_days);
        (fits || self.from == next.from).then_some(joined)
    }
}
