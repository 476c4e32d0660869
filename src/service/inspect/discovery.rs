//! Lists the inboxes of a database, and the tables that are expected to be inboxes but are not.

use std::collections::{HashMap, HashSet};

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{
    assembly::{assemble_inbox, choose_policy},
    census::{Namesake, OtherTable, census},
    check_layout, partitions,
    remembered::{Record, Remembered},
};
use crate::service::inbox::{
    Defect, Inbox, Likeness, Parent, PartitionRow, Publication, QualifiedName, Relation,
    Safeguards, Scope, StoredPolicy,
};

/// The catalog facts about all tables that are inboxes, or are expected to be.
#[derive(Debug, Clone, Default)]
pub(crate) struct Candidates {
    pub(crate) tables: Vec<Parent>,
    /// Detached partitions: standalone tables that have inboxd's comment or its truncate trigger.
    pub(crate) detached: Vec<Relation>,
    pub(crate) publications: Vec<Publication>,
    /// The tables whose facts could not be parsed.
    pub(crate) unreadable: Vec<UnusableTable>,
    /// The tables that use an inbox's default for `inbox_day`, and accept duplicates.
    pub(crate) keyless_copies: Vec<QualifiedName>,
}

impl Candidates {
    /// Returns the tables that have come from a dump since a run last recorded their partitions.
    pub(crate) fn tables_from_dump(&self, remembered: &Remembered) -> Vec<&Parent> {
        let is_from_dump = |table: &&Parent| {
            let mut records = remembered.records.iter();
            let record = records.find(|record| record.stored.table == table.name);
            let rows = record.and_then(|record| remembered.partitions.get(&record.stored.id));
            rows.is_some_and(|rows| partitions::have_new_oids(table, rows))
        };
        self.tables.iter().filter(is_from_dump).collect()
    }
}

/// The result of [`discover`].
#[derive(Debug, Default)]
pub(crate) struct Discovered {
    /// Sorted by name.
    pub(crate) inboxes: Vec<Inbox>,
    pub(crate) unusable_tables: Vec<UnusableTable>,
    /// Those of [`Candidates::keyless_copies`] that are in neither of the lists above.
    pub(crate) keyless_copies: Vec<QualifiedName>,
    /// The partitions that other tables have taken from inboxes while they were present days.
    pub(crate) taken_days: Vec<PartitionRow>,
    /// The records whose inbox is gone, and whose name belongs to another inbox now.
    pub(crate) superseded_records: Vec<Uuid>,
}

/// A table that is expected to be an inbox, but is missing or unsuitable. inboxd leaves it alone.
#[derive(Debug, Clone)]
pub(crate) struct UnusableTable {
    pub(crate) name: QualifiedName,
    pub(crate) defect: Defect,
    /// Whether it is an inbox nevertheless, such as one of a newer version.
    pub(crate) is_inbox: bool,
    /// The copy of the policy in the record of the inbox that last had this name.
    pub(crate) record: Option<StoredPolicy>,
}

impl UnusableTable {
    /// A table whose facts cannot be read, and which may therefore be an inbox.
    pub(crate) fn unreadable(name: QualifiedName, error: String) -> Self {
        Self {
            name,
            defect: Defect::Unreadable(error),
            is_inbox: true,
            record: None,
        }
    }
}

/// Lists the inboxes that the [`census`] finds. `named` has the tables that the operator has named.
/// The settings in `scope` only decide which partitions count as expired.
///
/// 1. Any role can imitate an inbox with a table of its own. So a table counts only if it is named
///    or recorded, or if its owner may write to the schema `inboxd`.
/// 2. A table is unusable if the operator or a record names it and it is not an inbox, if it looks
///    like an inbox and is none, or if it is an inbox that cannot be maintained.
pub(crate) fn discover(
    mut candidates: Candidates,
    mut remembered: Remembered,
    named: &[QualifiedName],
    scope: &Scope,
    now: DateTime<Utc>,
) -> Discovered {
    let known_names: HashSet<_> = remembered.names().chain(named).collect();
    candidates.tables.retain(|table| {
        let is_recorded = |it: &Record| it.table_version.as_ref() == Some(&table.table_version);
        table.owner_may_use_control_schema
            || known_names.contains(&table.name)
            || remembered.records.iter().any(is_recorded)
    });
    let census = census(candidates.tables, &remembered, now);
    let namesakes = census.namesakes();
    let inbox_names: HashSet<_> = census.inboxes.iter().map(|it| it.0.name.clone()).collect();
    let mut ids: HashSet<Uuid> = remembered.records.iter().map(|it| it.stored.id).collect();

    let mut found = Discovered {
        unusable_tables: candidates.unreadable,
        ..Discovered::default()
    };
    for (table, record) in census.inboxes {
        let name = table.name.clone();
        let id = match &record {
            Some(record) => record.stored.id,
            None => take_free_id(&table, &mut ids),
        };
        let stored = choose_policy(&table, record.as_ref(), id);
        let rows = remembered.partitions.remove(&id).unwrap_or_default();
        let configured = Safeguards::of_settings(&scope.settings_for(&name));
        let (detached, is_recorded) = (&candidates.detached, record.is_some());
        let names = record.iter().flat_map(Record::names).cloned();
        match assemble_inbox(table, stored, configured, detached, rows, is_recorded, now) {
            Ok(inbox) => found.inboxes.push(Inbox {
                doubled: remembered.doubled.remove(&id).unwrap_or_default(),
                former_names: names.filter(|it| !inbox_names.contains(it)).collect(),
                ..inbox
            }),
            Err(defect) => found.unusable_tables.push(UnusableTable {
                name,
                defect,
                is_inbox: true,
                record: record.as_ref().map(|record| record.stored.clone()),
            }),
        }
    }
    found.inboxes.sort_by(|a, b| a.name().cmp(b.name()));

    let (superseded, missing): (Vec<_>, Vec<_>) = census
        .orphans
        .into_iter()
        .map(|record| record.stored)
        .partition(|stored| inbox_names.contains(&stored.table));
    found.superseded_records = superseded.iter().map(|stored| stored.id).collect();
    let expected = named.iter().filter(|name| !inbox_names.contains(name));
    let expected = expected.chain(missing.iter().map(|stored| &stored.table));
    found.add_other_tables(census.others, expected.collect(), &namesakes);

    let mut listed = inbox_names;
    listed.extend(found.unusable_tables.iter().map(|it| it.name.clone()));
    found.keyless_copies = candidates.keyless_copies;
    found.keyless_copies.retain(|copy| !listed.contains(copy));
    found
}

impl Discovered {
    /// Adds the tables that are no inboxes, although they look like one, or are `expected` to be.
    fn add_other_tables(
        &mut self,
        others: Vec<OtherTable>,
        expected: Vec<&QualifiedName>,
        namesakes: &HashMap<QualifiedName, Namesake>,
    ) {
        let mut defects = Vec::new();
        for other in others {
            let is_expected = expected.contains(&&other.table.name);
            let defect = defect_of_other_table(&other, is_expected);
            defects.extend(defect.map(|defect| (other.table.name, defect)));
            self.taken_days.extend(other.taken_days);
        }
        for name in expected {
            let defect = match namesakes.get(name) {
                Some(Namesake::Renamed(stored)) => Defect::Renamed(stored.table.clone()),
                Some(Namesake::Dropped(_)) | None => Defect::NoTable,
            };
            defects.push((name.clone(), defect));
        }

        for (name, defect) in defects {
            if self.unusable_tables.iter().all(|table| table.name != name) {
                self.unusable_tables.push(UnusableTable {
                    record: match namesakes.get(&name) {
                        Some(Namesake::Dropped(stored)) => Some(stored.clone()),
                        Some(Namesake::Renamed(_)) | None => None,
                    },
                    name,
                    defect,
                    is_inbox: false,
                });
            }
        }
    }
}

/// `None` if nobody expects the table to be an inbox, and it does not look like one either.
fn defect_of_other_table(other: &OtherTable, is_expected: bool) -> Option<Defect> {
    let any_partitioning = None;
    let layout_defect = check_layout(&other.table, any_partitioning).err();
    match &other.likeness {
        None | Some(Likeness::Copy) if is_expected => layout_defect.or(Some(Defect::NotManaged)),
        likeness => likeness.clone().map(Defect::Lookalike),
    }
}

/// Chooses the id of an inbox without a record. A cloned tenant cannot keep the id in its policy.
fn take_free_id(table: &Parent, taken: &mut HashSet<Uuid>) -> Uuid {
    let id = match table.stored_policy() {
        Some(stored) if !taken.contains(&stored.id) => stored.id,
        // An unreadable policy is neither overwritten nor recorded, so every run must get this id.
        None if table.has_unreadable_policy() => {
            Uuid::new_v5(&Uuid::nil(), table.name.to_string().as_bytes())
        }
        Some(_) | None => Uuid::new_v4(),
    };
    taken.insert(id);
    id
}
