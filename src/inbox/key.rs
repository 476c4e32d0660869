//! The key of an inbox: the columns that identify a message. No other type knows them.

use std::fmt;

use super::{Column, Identifier, PartitionBy, Relation, Table, UniqueIndex};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) columns: Vec<Column>,
}

impl Key {
    /// `None` if the table lacks one of the columns.
    pub(crate) fn new(table: &Table, names: &[Identifier]) -> Option<Self> {
        let columns: Option<Vec<_>> = names
            .iter()
            .map(|name| table.column(name).cloned())
            .collect();
        columns
            .filter(|columns| !columns.is_empty())
            .map(|columns| Self { columns })
    }

    /// The key of an inbox. The trigger's columns come first, because they follow a rename. They
    /// count only if a day has that key, because somebody may have replaced the trigger.
    pub(crate) fn of(table: &Table) -> Option<Self> {
        match table.partition_by()? {
            PartitionBy::MessageId => Self::new(table, table.range_column.as_slice()),
            PartitionBy::InboxDay => {
                let of_trigger = Self::new(table, &table.key_trigger_columns);
                let is_unique =
                    |key: &Self| table.partitions.iter().any(|day| key.is_unique_in(day));
                let stored = || Self::new(table, &table.stored_policy()?.key);
                of_trigger
                    .clone()
                    .filter(is_unique)
                    .or_else(stored)
                    .or(of_trigger)
            }
        }
    }

    pub(crate) fn names(&self) -> Vec<Identifier> {
        self.columns
            .iter()
            .map(|column| column.name.clone())
            .collect()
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
        let mut indexes = partition.unique_indexes.iter();
        indexes.any(|index| {
            index.is_plain
                && index.columns.len() == self.columns.len()
                && self.is_within(&index.columns)
        })
    }

    /// How many other unique keys every partition of a table has.
    pub(crate) fn count_other_keys(&self, table: &Table) -> usize {
        let days = table.partitions.iter().filter(|day| !day.is_partitioned);
        days.map(|day| self.other_indexes(day).count())
            .min()
            .unwrap_or_default()
    }

    /// The unique indexes with which two different messages can conflict, the oldest first.
    pub(crate) fn other_indexes<'a>(
        &self,
        partition: &'a Relation,
    ) -> impl Iterator<Item = &'a UniqueIndex> {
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
