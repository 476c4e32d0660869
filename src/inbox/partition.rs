//! The life of a partition, from what the catalog has now and what earlier runs have seen.

use std::time::Duration;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::{Identifier, PartitionMarker, QualifiedName, Range};

#[derive(Debug, Clone)]
pub(crate) struct Partition {
    pub(crate) name: QualifiedName,
    pub(crate) range: Range,
    /// The later of its end and its closing. `None` while it can still get rows.
    pub(crate) retained_from: Option<DateTime<Utc>>,
    pub(crate) stage: Stage,
    /// `None` if the partition is not ours. Such a partition is never removed.
    pub(crate) marker: Option<PartitionMarker>,
    /// `None` unless the last run found it expired.
    pub(crate) expiry: Option<Expiry>,
    pub(crate) comment: Option<String>,
    pub(crate) oid: u32,
    /// Empty unless it is detached.
    pub(crate) columns: Vec<Identifier>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Attached,
    /// Its concurrent detach has begun and has not been finalized.
    Detaching(DetachedBy),
    Detached(DetachedBy),
    /// Somebody dropped the table, or detached one that has neither our marker nor our trigger.
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DetachedBy {
    Run,
    /// The person may want the table, so it is not dropped.
    Person,
}

/// How long every run has found a partition expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Expiry {
    /// The time that counts towards the removal delay.
    #[serde(with = "crate::duration")]
    pub(crate) lasted: Duration,
    pub(crate) last_seen: DateTime<Utc>,
}

/// A row of `inboxd.partitions`.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct PartitionRow {
    pub(crate) name: QualifiedName,
    pub(crate) table_oid: u32,
    pub(crate) range: Range,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) is_removing: bool,
}

impl Partition {
    /// A partition that a run has just created.
    pub(crate) fn new(name: QualifiedName, range: Range) -> Self {
        let marker = Some(PartitionMarker::default());
        Self {
            name,
            range,
            retained_from: range.to.instant(),
            stage: Stage::Attached,
            marker,
            expiry: None,
            comment: None,
            oid: 0,
            columns: Vec::new(),
        }
    }

    pub(crate) fn gone(name: QualifiedName, range: Range) -> Self {
        Self {
            stage: Stage::Gone,
            marker: None,
            ..Self::new(name, range)
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.marker
            .as_ref()
            .is_some_and(|marker| !marker.holds.is_empty())
    }

    /// Such a table has our messages, but is no longer ours. A run neither attaches nor replaces
    /// it, until an operator restores the marker or acknowledges the loss.
    pub(crate) fn is_detached_and_unmarked(&self) -> bool {
        matches!(self.stage, Stage::Detached(_)) && self.marker.is_none()
    }

    /// Whether a run has begun to remove it.
    pub(crate) fn is_removing(&self) -> bool {
        matches!(
            self.stage,
            Stage::Detaching(DetachedBy::Run) | Stage::Detached(DetachedBy::Run)
        )
    }
}
