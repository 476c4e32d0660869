//! The key of an inbox: the columns that identify a message, and so define a duplicate.

use std::fmt;

use super::{Column, Identifier, Index, Parent, PartitionBy, Relation};
use crate::service::format;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) columns: Vec<Column>,
}

impl Key {
    /// Looks up the named columns. `None` if there are no names, or if the table lacks a column.
    pub(crate) fn new(table: &Parent, names: &[Identifier]) -> Option<Self> {
        if names.is_empty() {
            return None;
        }
        let columns = names
            .iter()
            .map(|name| table.column(name).cloned())
            .collect::<Option<_>>()?;
        Some(Self { columns })
    }

    /// Finds an inbox's key. `None` if the table is no inbox, or the key's columns are gone.
    pub(crate) fn of(table: &Parent) -> Option<Self> {
        match table.partition_by()? {
            PartitionBy::InboxDay => Self::of_guarded_inbox(table),
            PartitionBy::MessageId => Self::of_uuid_inbox(table),
        }
    }

    /// Finds the key of an inbox that is partitioned by `inbox_day`.
    ///
    /// The columns of the trigger `inboxd_key` come before the stored names, because they follow
    /// renames. Somebody may have replaced that trigger, so a partition's index must confirm it.
    fn of_guarded_inbox(table: &Parent) -> Option<Self> {
        let of_trigger = Self::new(table, &table.key_trigger_columns);
        if let Some(key) = &of_trigger
            && table
                .partition_relations
                .iter()
                .any(|partition| key.is_unique_in(partition))
        {
            return of_trigger;
        }
        Self::stored(table).or(of_trigger)
    }

    /// Finds the key of a UUIDv7 inbox.
    ///
    /// The stored key comes first if it still has an index, and then any other unique key. The id
    /// alone is the last resort, because a key that is too narrow would skip new messages.
    fn of_uuid_inbox(table: &Parent) -> Option<Self> {
        let stored = Self::stored(table);
        let indexed = Self::unique_keys_with_id(table);

        if let Some(stored) = &stored
            && let Some(key) = indexed.iter().find(|key| key.is_same(stored))
        {
            return Some(key.clone());
        }
        if let Some(shortest) = indexed.first() {
            return Some(shortest.clone());
        }
        stored.or_else(|| Self::new(table, table.range_column.as_slice()))
    }

    /// The key whose column names are stored with the policy.
    fn stored(table: &Parent) -> Option<Self> {
        Self::new(table, &table.stored_policy()?.key)
    }

    /// The unique keys that contain the UUIDv7 column, the shortest first. They come from the
    /// parent's indexes if it has any, or else from those of the partitions. A table that is not
    /// partitioned by range has no such column, so all its unique keys count.
    pub(crate) fn unique_keys_with_id(table: &Parent) -> Vec<Self> {
        let id = table.range_column.as_ref();
        let is_key_with_id =
            |index: &&Index| index.is_plain() && id.is_none_or(|id| index.columns.contains(id));

        let mut indexes: Vec<_> = table.unique_indexes.iter().filter(is_key_with_id).collect();
        if indexes.is_empty() {
            indexes = table
                .partition_relations
                .iter()
                .flat_map(|partition| &partition.unique_indexes)
                .filter(is_key_with_id)
                .collect();
        }
        indexes.sort_by_key(|index| (index.columns.len(), !index.is_primary));

        indexes
            .iter()
            .filter_map(|index| Self::new(table, &index.columns))
            .collect()
    }

    /// The column that holds the UUIDv7: `message_id`, or else the key's only UUID column. Among
    /// several it makes no guess, because rows would expire by the age of, say, their tenant.
    pub(crate) fn id_column(&self) -> Option<Identifier> {
        let uuids: Vec<&Identifier> = self
            .columns
            .iter()
            .filter(|column| column.is_uuid())
            .map(|column| &column.name)
            .collect();
        match uuids.as_slice() {
            [only] => Some((*only).clone()),
            several => several
                .iter()
                .copied()
                .find(|name| name.0 == "message_id")
                .cloned(),
        }
    }

    /// Whether two keys have the same columns, in any order.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.columns.len() == other.columns.len() && self.is_within(&other.names())
    }

    pub(crate) fn names(&self) -> Vec<Identifier> {
        self.columns
            .iter()
            .map(|column| column.name.clone())
            .collect()
    }

    /// Whether any column of the key can be null.
    pub(crate) fn is_nullable(&self) -> bool {
        self.columns.iter().any(|column| !column.is_not_null)
    }

    /// Whether each column of the key is among `columns`.
    pub(crate) fn is_within(&self, columns: &[Identifier]) -> bool {
        self.columns
            .iter()
            .all(|column| columns.contains(&column.name))
    }

    /// Whether the partition has a valid unique index on exactly the columns of the key.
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
        // An adopted table that is itself partitioned needs no unique index, and is left out.
        table
            .partition_relations
            .iter()
            .filter(|partition| !partition.is_partitioned)
            .map(|partition| self.other_indexes(partition).count())
            .min()
            .unwrap_or_default()
    }

    /// Whether a column outside this key is in a further key of the table, or in a former one.
    pub(crate) fn has_other_key_on(&self, table: &Parent, column: &Identifier) -> bool {
        let partitions = table.partition_relations.iter();
        let mut indexes = partitions
            .flat_map(|partition| self.other_indexes(partition))
            .chain(&table.unique_indexes);
        !self.names().contains(column)
            && indexes
                .any(|index| index.columns.contains(column) && !self.is_within(&index.columns))
    }

    /// The unique indexes on which two messages with different keys can conflict, the oldest first.
    /// Before them come the plain indexes that stand for former keys.
    pub(crate) fn other_indexes<'a>(
        &self,
        partition: &'a Relation,
    ) -> impl Iterator<Item = &'a Index> {
        let indexes = partition.former_keys.iter();
        indexes
            .chain(&partition.unique_indexes)
            .filter(|index| !self.is_within(&index.columns))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format::tuple(&self.names()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    fn index_on(columns: &[&str]) -> Index {
        unique(&name("inbox"), columns)
    }

    fn store_key(facts: &mut Facts, columns: &[&str]) {
        facts.change_policy(|stored| stored.key = index_on(columns).columns);
    }

    fn remove_indexes(facts: &mut Facts) {
        facts.table.unique_indexes.clear();
        for partition in &mut facts.table.partition_relations {
            partition.unique_indexes.clear();
        }
    }

    #[test]
    fn the_key_of_a_guarded_inbox_comes_from_its_trigger_if_an_index_confirms_it() {
        cases! {
            given facts = Facts::guarded();
            check brief(Key::of(&facts.table));

            unchanged() => "(message_id)";
            store_key(&mut facts, &["consumer"]) => "(message_id)";
            facts.table.key_trigger_columns = vec![id("consumer")] => "(message_id)";
            facts.table.key_trigger_columns.clear() => "(message_id)";
            { store_key(&mut facts, &["gone"]); remove_indexes(&mut facts) } => "(message_id)";
            { store_key(&mut facts, &[]); facts.table.key_trigger_columns.clear() } => "";
        }
    }

    #[test]
    fn the_key_of_a_uuid_inbox_is_not_narrowed_to_the_id() {
        let wide = ["consumer", "message_id"];
        cases! {
            given facts = Facts::by_message_id();
            check brief(Key::of(&facts.table));

            facts.table.unique_indexes.push(index_on(&wide)) => "(message_id)";
            facts.table.unique_indexes = vec![index_on(&wide)] => "(consumer, message_id)";
            facts.table.unique_indexes = vec![index_on(&["consumer"])] => "(message_id)";
            {
                store_key(&mut facts, &["message_id", "consumer"]);
                facts.table.unique_indexes.push(index_on(&wide));
            } => "(consumer, message_id)";
            { remove_indexes(&mut facts); facts.partition(20).unique_indexes.push(index_on(&wide)) }
                => "(consumer, message_id)";
            { remove_indexes(&mut facts); store_key(&mut facts, &wide) }
                => "(consumer, message_id)";
            { remove_indexes(&mut facts); store_key(&mut facts, &[]) } => "(message_id)";
        }
    }

    #[test]
    fn the_shortest_key_with_the_id_comes_first_and_then_the_primary_key() {
        let mut table = Facts::by_message_id().table;
        table.unique_indexes = vec![
            index_on(&["message_id", "consumer"]),
            Index {
                is_primary: true,
                ..index_on(&["consumer", "message_id"])
            },
            index_on(&["message_id"]),
        ];
        assert_eq!(
            brief(Key::unique_keys_with_id(&table)),
            "(message_id), (consumer, message_id), (message_id, consumer)"
        );
    }

    #[test]
    fn the_id_is_the_uuid_named_message_id_or_else_the_only_uuid() {
        for (first, second, expected) in [
            (
                column("message_id", "uuid"),
                column("b", "uuid"),
                "message_id",
            ),
            (column("message_id", "text"), column("b", "uuid"), "b"),
            (column("a", "uuid"), column("b", "uuid"), ""),
            (column("a", "uuid"), column("b", "text"), "a"),
            (column("a", "text"), column("b", "text"), ""),
        ] {
            let columns = vec![first, second];
            assert_eq!(brief(Key { columns }.id_column()), expected);
        }
    }

    #[test]
    fn other_keys_are_counted_when_the_key_is_first_stored() {
        let with_serial = Facts::guarded().with(|facts| {
            store_key(facts, &[]);
            for partition in &mut facts.table.partition_relations {
                partition.unique_indexes.push(index_on(&["serial"]));
            }
        });
        cases! {
            given facts = with_serial.clone();
            check facts.inbox().stored.other_keys;

            unchanged() => 1;
            facts.partition(20).unique_indexes.pop() => 0;
            { facts.partition(18).unique_indexes.clear(); facts.adopt().is_partitioned = true }
                => 1;
            store_key(&mut facts, &["message_id"]) => 0;
        }
    }
}
