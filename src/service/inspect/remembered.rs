//! The state that earlier runs saved about the inboxes, in the schema `inboxd`.

use std::collections::{BTreeSet, HashMap};

use uuid::Uuid;

use crate::service::inbox::{Bound, Doubled, PartitionRow, QualifiedName, StoredPolicy};

/// The inbox id under which runs record the present days that other tables have taken from inboxes.
/// Such a table is thus still reported when those days have passed.
pub(crate) const TAKEN_DAYS: Uuid = Uuid::nil();

#[derive(Debug, Clone, Default)]
pub(crate) struct Remembered {
    pub(crate) records: Vec<Record>,
    pub(crate) partitions: HashMap<Uuid, Vec<PartitionRow>>,
    pub(crate) doubled: HashMap<Uuid, Doubled>,
}

/// An inbox as the last run saw it.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    /// A copy of its policy, which also has its id and its name.
    pub(crate) stored: StoredPolicy,
    /// The `Parent::table_version` of its table. `None` until a run has seen the table, and in
    /// version 1 of the schema `inboxd`.
    pub(crate) table_version: Option<String>,
    /// The names that it had before, and that consumers may still use.
    pub(crate) former_names: BTreeSet<QualifiedName>,
}

impl Record {
    pub(crate) fn names(&self) -> impl Iterator<Item = &QualifiedName> {
        self.former_names.iter().chain([&self.stored.table])
    }
}

impl Remembered {
    /// All names that the recorded inboxes have, or have had.
    pub(crate) fn names(&self) -> impl Iterator<Item = &QualifiedName> {
        self.records.iter().flat_map(Record::names)
    }

    /// The recorded partitions of an inbox. Those of a dropped inbox can have names that another
    /// inbox uses now.
    pub(crate) fn partitions_of(&self, inbox: Uuid) -> impl Iterator<Item = &PartitionRow> {
        self.partitions.get(&inbox).into_iter().flatten()
    }

    pub(super) fn newest_partition(&self, inbox: Uuid) -> Option<&PartitionRow> {
        self.partitions_of(inbox).max_by_key(|it| it.range)
    }

    /// The recorded partitions from `today` on, and those that are known as taken, by their names.
    pub(super) fn present_days(&self, today: Bound) -> HashMap<&QualifiedName, &PartitionRow> {
        let mut present = HashMap::new();
        for (inbox, rows) in &self.partitions {
            let is_present = |row: &&PartitionRow| *inbox == TAKEN_DAYS || row.range.from >= today;
            present.extend(rows.iter().filter(is_present).map(|row| (&row.name, row)));
        }
        present
    }
}
