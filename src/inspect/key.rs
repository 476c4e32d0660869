//! The key of an inbox: the columns that identify a message. No other type knows them.

use std::fmt;

use super::{Column, Index, Parent, Relation};
use crate::inbox::{Identifier, PartitionBy};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) columns: Vec<Column>,
}

impl Key {
    /// `None` if the table lacks one of the columns.
    pub(crate) fn new(table: &Parent, names: &[Identifier]) -> Option<Self> {
        let found = names.iter().map(|name| table.column(name).cloned());
        let columns = found.collect::<Option<Vec<_>>>()?;
        (!columns.is_empty()).then_some(Self { columns })
    }

    /// The key of an inbox. The trigger's columns come first, because they follow a rename. They
    /// count only if a day has that key, because somebody may have replaced the trigger.
    pub(crate) fn of(table: &Parent) -> Option<Self> {
        match table.partition_by()? {
            PartitionBy::MessageId => Self::with_id(table),
            PartitionBy::InboxDay => {
                let of_trigger = Self::new(table, &table.key_trigger_columns);
                let is_unique =
                    |key: &Self| table.partitions.iter().any(|day| key.is_unique_in(day));
                let stored = || Self::new(table, &table.stored_policy()?.key);
                let unique = of_trigger.clone().filter(is_unique);
                unique.or_else(stored).or(of_trigger)
            }
        }
    }

    /// The key of a UUIDv7 inbox: the stored one while the table has it, or else the table's own.
    /// It is the id alone only if no key is known, because a narrower key would skip new messages.
    fn with_id(table: &Parent) -> Option<Self> {
        let stored = table.stored_policy();
        let stored = stored.and_then(|stored| Self::new(table, &stored.key));
        let keys = Self::all_with_id(table);
        let own = keys
            .iter()
            .find(|key| stored.as_ref().is_some_and(|stored| stored.is_same(key)));
        own.or(keys.first())
            .cloned()
            .or(stored)
            .or_else(|| Self::new(table, table.range_column.as_slice()))
    }

    /// The unique keys of a UUIDv7 table that contain its id, the shortest first. They are those of
    /// the parent if it has any, or else those of its partitions.
    pub(crate) fn all_with_id(table: &Parent) -> Vec<Self> {
        let has_id = |index: &&Index| {
            index.is_plain()
                && table
                    .range_column
                    .iter()
                    .all(|id| index.columns.contains(id))
        };
        let mut indexes = Vec::from_iter(table.unique_indexes.iter().filter(has_id));
        if indexes.is_empty() {
            let of_days = table.partitions.iter().flat_map(|day| &day.unique_indexes);
            indexes.extend(of_days.filter(has_id));
        }
        indexes.sort_by_key(|index| (index.columns.len(), !index.is_primary));
        let keys = indexes.iter().map(|index| Self::new(table, &index.columns));
        keys.flatten().collect()
    }

    /// The column that has the UUIDv7: `message_id`, or else the last UUID of the key.
    pub(crate) fn id_column(&self) -> Option<Identifier> {
        let uuids = self.columns.iter().filter(|column| column.is_uuid());
        let id = uuids.max_by_key(|column| column.name.0 == "message_id")?;
        Some(id.name.clone())
    }

    /// Whether both have the same columns, in any order.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.columns.len() == other.columns.len() && self.is_within(&other.names())
    }

    pub(crate) fn names(&self) -> Vec<Identifier> {
        Vec::from_iter(self.columns.iter().map(|column| column.name.clone()))
    }

    pub(crate) fn is_nullable(&self) -> bool {
        self.columns.iter().any(|column| !column.is_not_null)
    }

    pub(crate) fn is_within(&self, columns: &[Identifier]) -> bool {
        self.columns
            .iter()
            .all(|column| columns.contains(&column.name))
    }

    pub(crate) fn is_unique_in(&self, partition: &Relation) -> bool {
        self.find_index(&partition.unique_indexes).is_some()
    }

    /// The index that makes exactly this key unique.
    pub(crate) fn find_index<'a>(&self, indexes: &'a [Index]) -> Option<&'a Index> {
        indexes.iter().find(|index| {
            index.is_plain()
                && index.columns.len() == self.columns.len()
                && self.is_within(&index.columns)
        })
    }

    /// How many other unique keys every partition of a table has.
    pub(crate) fn count_other_keys(&self, table: &Parent) -> usize {
        let days = table.partitions.iter().filter(|day| !day.is_partitioned);
        days.map(|day| self.other_indexes(day).count())
            .min()
            .unwrap_or_default()
    }

    /// The unique indexes with which two different messages can conflict, the oldest first.
    pub(crate) fn other_indexes<'a>(
        &self,
        partition: &'a Relation,
    ) -> impl Iterator<Item = &'a Index> {
        partition
            .unique_indexes
            .iter()
            .filter(|index| !self.is_within(&index.columns))
    }
}

/// `(consumer, message_id)`
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::format::tuple(&self.names()))
    }
}
