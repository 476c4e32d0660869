//! The key of an inbox: the columns that identify a message, and so define a duplicate.

use std::fmt;

use super::{Column, Identifier, Index, Parent, PartitionBy, Relation};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) columns: Vec<Column>,
}

impl Key {
    /// Looks up the named columns. `None` if there are no names, or if the table lacks a column.
    pub(crate) fn new(table: &Parent, names: &[Identifier]) -> Option<Self> {
        let found = names.iter().map(|name| table.column(name).cloned());
        let columns = found.collect::<Option<Vec<_>>>()?;
        (!columns.is_empty()).then_some(Self { columns })
    }

    /// Finds an inbox's key. It prefers the columns of the trigger `inboxd_key`, which follow
    /// renames. In case that trigger was replaced, a partition must have a unique index on them.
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

    /// Finds a UUIDv7 inbox's key: the stored key if it still has an index, or else another unique
    /// key. The id alone is the last resort: a key that is too narrow would skip new messages.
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

    /// The unique keys that contain the UUIDv7 column, the shortest first. They come from the
    /// parent's indexes if it has any, or else from those of the partitions.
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

    /// The column that holds the UUIDv7: `message_id`, or else the key's last UUID column.
    pub(crate) fn id_column(&self) -> Option<Identifier> {
        let uuids = self.columns.iter().filter(|column| column.is_uuid());
        let id = uuids.max_by_key(|column| column.name.0 == "message_id")?;
        Some(id.name.clone())
    }

    /// Whether two keys have the same columns, in any order.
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

    /// Finds a unique index on exactly the key's columns.
    pub(crate) fn find_index<'a>(&self, indexes: &'a [Index]) -> Option<&'a Index> {
        indexes.iter().find(|index| {
            index.is_plain()
                && index.columns.len() == self.columns.len()
                && self.is_within(&index.columns)
        })
    }

    /// Counts the unique indexes besides the key, in the partition that has the fewest.
    pub(crate) fn count_other_keys(&self, table: &Parent) -> usize {
        let days = table.partitions.iter().filter(|day| !day.is_partitioned);
        days.map(|day| self.other_indexes(day).count())
            .min()
            .unwrap_or_default()
    }

    /// The unique indexes on which two messages with different keys can conflict, the oldest first.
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

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::service::format::tuple(&self.names()))
    }
}
