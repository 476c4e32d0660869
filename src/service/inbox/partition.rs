//! The state of a partition, combined from the catalog and from what earlier runs recorded.

use std::collections::BTreeMap;

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};

use super::{
    Day, Expiry, Identifier, ObjectNames, PartitionMarker, QualifiedName, Range, SavedRows,
};

#[derive(Debug, Clone)]
pub(crate) struct Partition {
    pub(crate) name: QualifiedName,
    pub(crate) range: Range,
    /// When the partition's retention starts to count: at the end of its range, or when it was
    /// closed to inserts if that was later. `None` while it can still get rows.
    pub(crate) retained_from: Option<DateTime<Utc>>,
    pub(crate) stage: Stage,
    /// inboxd's table comment, parsed. A partition without it is never removed.
    pub(crate) marker: Option<PartitionMarker>,
    /// Whether somebody has renamed it or moved it to another schema, so that it is never dropped.
    pub(crate) is_renamed: bool,
    /// The rows that have left it during this hold or an earlier one.
    pub(crate) saved_rows: Option<SavedRows>,
    pub(crate) hold_trigger: HoldTrigger,
    /// Whether its saved rows were emptied or dropped during the hold, and no operator has
    /// acknowledged that.
    pub(crate) has_lost_saved_rows: bool,
    /// How long the partition has been expired. `None` unless the last run found it expired by
    /// the stored policy.
    pub(crate) expiry: Option<Expiry>,
    pub(crate) comment: Option<String>,
    pub(crate) oid: u32,
    /// The names of the columns. They are only read for a detached partition.
    pub(crate) columns: Vec<Identifier>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Attached,
    /// `detach partition … concurrently` has begun and has not been finalized.
    Detaching(DetachedBy),
    Detached(DetachedBy),
    /// The table was dropped, or was detached and has lost both inboxd's comment and its trigger.
    Gone,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DetachedBy {
    Run,
    /// Somebody detached the partition by hand and may want its rows, so inboxd never drops it.
    Person,
}

/// The state of the trigger that saves the rows which leave a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoldTrigger {
    Absent,
    Intact,
    /// It is disabled, or calls the function of another inbox.
    Altered,
}

impl Partition {
    /// An attached partition with inboxd's comment, as a run creates it.
    pub(crate) fn new(name: QualifiedName, range: Range) -> Self {
        Self {
            name,
            range,
            retained_from: range.to.instant(),
            stage: Stage::Attached,
            marker: Some(PartitionMarker::default()),
            is_renamed: false,
            saved_rows: None,
            hold_trigger: HoldTrigger::Absent,
            has_lost_saved_rows: false,
            expiry: None,
            comment: None,
            // The table does not exist yet. Oid 0 is no table in PostgreSQL.
            oid: 0,
            columns: Vec::new(),
        }
    }

    /// A partition that an earlier run has seen, and whose table no longer exists.
    pub(crate) fn gone(name: QualifiedName, range: Range) -> Self {
        Self {
            stage: Stage::Gone,
            marker: None,
            ..Self::new(name, range)
        }
    }

    /// A placeholder for the partitions of `range`, which were lost together with inboxd's record
    /// of their names. Its name ends in `*`, as in `inbox_*`, so that it cannot clash with the name
    /// of a real partition.
    pub(crate) fn unrecorded(names: &ObjectNames, range: Range) -> Self {
        let first = match range.from.instant() {
            Some(from) => names.partition(Day::containing(from)),
            None => names.prefix.clone(),
        };
        Self::gone(first.with_suffix("*"), range)
    }

    /// Whether this comes from [`Partition::unrecorded`].
    pub(crate) fn is_unrecorded(&self) -> bool {
        self.stage == Stage::Gone && self.name.name.ends_with('*')
    }

    /// Returns a copy whose retention starts at the end of its range, if it still takes rows.
    pub(crate) fn as_if_closed(&self) -> Self {
        Self {
            retained_from: self.retained_from.or(self.range.to.instant()),
            ..self.clone()
        }
    }

    /// Whether the partition has lost rows, and no operator has acknowledged that.
    pub(crate) fn is_damaged(&self) -> bool {
        self.marker.as_ref().is_some_and(|marker| marker.is_damaged)
    }

    pub(crate) fn is_held(&self) -> bool {
        !self.holds().is_empty()
    }

    /// The held days with their reasons, as the partition's comment lists them. If it lists none,
    /// saved rows that are not released prove a hold whose reason is lost.
    pub(crate) fn holds(&self) -> BTreeMap<Day, String> {
        match (&self.marker, &self.saved_rows) {
            (Some(marker), _) if !marker.holds.is_empty() => marker.holds.clone(),
            (_, Some(saved)) if !saved.is_released() => [(saved.day, String::new())].into(),
            _ => BTreeMap::new(),
        }
    }

    /// Whether its hold has begun to save rows, and their table is no longer under its name.
    pub(crate) fn misses_saved_rows(&self) -> bool {
        let saved = self.saved_rows.as_ref();
        let had_saved_rows = self.marker.as_ref().is_some_and(|it| it.has_saved_rows);
        had_saved_rows && saved.is_none_or(SavedRows::is_released)
    }

    /// Whether a row that leaves the partition is saved.
    pub(crate) fn is_saving(&self) -> bool {
        let saved = self.saved_rows.as_ref();
        self.hold_trigger == HoldTrigger::Intact && saved.is_some_and(|it| !it.is_released())
    }

    /// Whether the partition was detached and has lost inboxd's comment. A run neither attaches nor
    /// replaces it until an operator restores the comment or acknowledges the loss.
    pub(crate) fn is_detached_and_unmarked(&self) -> bool {
        matches!(self.stage, Stage::Detached(_)) && self.marker.is_none()
    }

    /// Whether a run has started to detach this partition in order to remove it.
    pub(crate) fn is_removing(&self) -> bool {
        matches!(
            self.stage,
            Stage::Detaching(DetachedBy::Run) | Stage::Detached(DetachedBy::Run)
        )
    }
}

/// A partition as the last run recorded it in the table `inboxd.partitions`.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct PartitionRow {
    pub(crate) name: QualifiedName,
    pub(crate) table_oid: u32,
    pub(crate) range: Range,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) is_removing: bool,
}

impl PartitionRow {
    /// Who has detached the partition, if it turns out to be detached.
    pub(crate) fn detached_by(&self) -> DetachedBy {
        if self.is_removing {
            DetachedBy::Run
        } else {
            DetachedBy::Person
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::{day, ours};

    #[test]
    fn only_a_gone_partition_with_a_placeholder_name_is_unrecorded() {
        let range = day(20).into();
        let starred = ours("2026_12_20").with_suffix("*");
        assert!(Partition::gone(starred.clone(), range).is_unrecorded());
        assert!(!Partition::gone(ours("2026_12_20"), range).is_unrecorded());
        assert!(!Partition::new(starred, range).is_unrecorded());
    }
}
