//! The table that saves the rows which leave a held partition, as when the guard moves them. It is
//! dropped or kept together with that partition.
//!
//! Until it is released, the table is also evidence of its hold. So a hold outlives the comment on
//! its partition, and even the partition.

use serde::{Deserialize, Serialize};

use super::{Day, Parent, QualifiedName, Range, Relation, Trigger, marker};

/// The format version of the table and of its comment. Version 1 has no change trigger.
const VERSION: u32 = 2;

#[derive(Debug, Clone)]
pub(crate) struct SavedRows {
    pub(crate) table: QualifiedName,
    pub(crate) oid: u32,
    /// The day after which the partition is named.
    pub(crate) day: Day,
    pub(crate) state: SavedRowsState,
    pub(crate) has_change_trigger: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SavedRowsState {
    Held,
    /// Held, but rows were lost, and no operator has acknowledged that.
    Damaged,
    Released,
}

#[derive(Deserialize, Serialize)]
struct Comment {
    version: u32,
    is_released: bool,
    /// `sql/partitions/note_change.sql` sets this.
    #[serde(default)]
    is_damaged: bool,
}

impl SavedRows {
    /// Lists an inbox's tables of saved rows. A run drops them, so a matching name is not enough.
    pub(crate) fn of_inbox(table: &Parent) -> impl Iterator<Item = Self> {
        table.guard_relations().filter_map(|relation| {
            let names = &table.objects.as_ref()?.names;
            let day = names.day_of_saved_rows(&relation.name)?;
            let comment: Comment = marker::decode(relation.comment.as_ref()?)?;
            let state = match (comment.is_released, comment.is_damaged) {
                (true, _) => SavedRowsState::Released,
                (false, true) => SavedRowsState::Damaged,
                (false, false) => SavedRowsState::Held,
            };
            let change_trigger = Trigger::of_saved_rows_changes(names);
            (comment.version <= VERSION && relation.owner == table.owner.name).then(|| Self {
                table: relation.name.clone(),
                oid: relation.oid,
                day,
                state,
                has_change_trigger: relation.triggers.contains(&change_trigger),
            })
        })
    }

    /// Whether these are the saved rows of a partition with this range. Partitions that are shorter
    /// than a day share one table.
    pub(crate) fn belongs_to(&self, partition: Range) -> bool {
        partition.day() == Some(self.day)
    }

    /// Whether their partition is attached to this table.
    pub(crate) fn have_partition_in(&self, table: &Parent) -> bool {
        let mut ranges = table.attached().filter_map(Relation::range);
        ranges.any(|range| self.belongs_to(range))
    }

    pub(crate) fn is_released(&self) -> bool {
        self.state == SavedRowsState::Released
    }
}

impl SavedRowsState {
    pub(crate) fn to_comment(self) -> String {
        marker::encode(&Comment {
            version: VERSION,
            is_released: self == Self::Released,
            is_damaged: self == Self::Damaged,
        })
    }
}
