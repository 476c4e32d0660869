//! The table that saves the rows which leave a held partition, as when the guard moves them.
//!
//! Until it is released, the table is also evidence of its hold. So a hold outlives the comment on
//! its partition, and even the partition, and only `inboxd release` lets the saved rows go.

use serde::{Deserialize, Serialize};

use super::{Day, Parent, Partition, QualifiedName, marker};

/// The format version of the table and of its comment.
const VERSION: u32 = 1;

#[derive(Debug, Clone)]
pub(crate) struct SavedRows {
    pub(crate) table: QualifiedName,
    /// The day after which the partition is named.
    pub(crate) day: Day,
    pub(crate) is_released: bool,
}

#[derive(Deserialize, Serialize)]
struct Comment {
    version: u32,
    is_released: bool,
}

impl SavedRows {
    /// Lists an inbox's tables of saved rows. A run drops them, so a matching name is not enough.
    pub(crate) fn of_inbox(table: &Parent) -> impl Iterator<Item = Self> {
        table.guard_relations().filter_map(|relation| {
            let day = table
                .objects
                .as_ref()?
                .names
                .day_of_saved_rows(&relation.name)?;
            let comment: Comment = marker::decode(relation.comment.as_ref()?)?;
            (comment.version == VERSION && relation.owner == table.owner.name).then(|| Self {
                table: relation.name.clone(),
                day,
                is_released: comment.is_released,
            })
        })
    }

    pub(crate) fn of_partition(partition: &Partition, table: &Parent) -> Option<Self> {
        Self::of_inbox(table).find(|saved| saved.belongs_to(partition))
    }

    pub(crate) fn belongs_to(&self, partition: &Partition) -> bool {
        partition.range.day() == Some(self.day)
    }

    pub(crate) fn comment(is_released: bool) -> String {
        marker::encode(&Comment {
            version: VERSION,
            is_released,
        })
    }
}
