//! Decides which tables are inboxes. A table is the inbox because a command has made it so, and the
//! record in the schema `inboxd` remembers which table that is.
//!
//! Nothing else proves it: an archive or a copy can have the policy, the triggers and the
//! partitions. Here, an inbox's *present days* are its partitions for today and later.

use std::collections::{HashMap, HashSet};

use chrono::{DateTime, Utc};

use super::{
    assembly::choose_policy,
    functions::is_named_by_its_functions,
    remembered::{Record, Remembered},
};
use crate::service::inbox::{
    Bound, Day, Likeness, Parent, PartitionRow, QualifiedName, Relation, StoredPolicy, Trigger,
};

/// The result of [`census`].
#[derive(Default)]
pub(crate) struct Census {
    /// The inboxes, each with its record if it has one.
    pub(crate) inboxes: Vec<(Parent, Option<Record>)>,
    pub(crate) others: Vec<OtherTable>,
    /// The records whose inbox is gone.
    pub(crate) orphans: Vec<Record>,
}

/// A table that is not an inbox.
pub(crate) struct OtherTable {
    pub(crate) table: Parent,
    /// Why consumers may use it as an inbox. `None` if there is no reason to report it.
    pub(crate) likeness: Option<Likeness>,
    /// The partitions that it has taken from an inbox while they were that inbox's present days.
    pub(crate) taken_days: Vec<PartitionRow>,
}

/// The inbox that last had a name, with its policy. Its consumers may still use that name.
pub(crate) enum Namesake {
    Dropped(StoredPolicy),
    /// The policy has the inbox's present name.
    Renamed(StoredPolicy),
}

/// Decides which of the tables are inboxes, by these rules. An inbox also needs inboxd's comment on
/// its column or on a partition, which only its owner can write, and functions of its own.
///
/// 1. A record belongs to the table that a run has last seen, under any name.
/// 2. If that table is gone, as after a restore, the record belongs to the table with the recorded
///    name, unless that table's policy has another id.
/// 3. A table without a record is an inbox if its functions name it. That covers the loss of the
///    schema `inboxd`, and a tenant that was cloned together with its functions.
/// 4. Any other table is left alone. It is reported if it has taken an inbox's present days or its
///    former name, or if it is a copy with inboxd's policy and triggers, or with present days.
pub(crate) fn census(
    mut tables: Vec<Parent>,
    remembered: &Remembered,
    now: DateTime<Utc>,
) -> Census {
    // Of two recorded tables that use the same functions, the one that they name keeps them.
    tables.sort_by_cached_key(|table| (is_named_by_its_functions(table) != Some(true), table.oid));
    let mut claims = Claims {
        orphans: remembered.records.clone(),
        ..Claims::default()
    };
    claims.match_records(&tables, |record, table| {
        was_last_seen(record, table, remembered)
    });
    claims.match_records(&tables, has_recorded_name);
    for table in &tables {
        if claims.can_claim(table) && is_inbox_without_record(table, &tables, &claims, remembered) {
            claims.add(table, None);
        }
    }

    let mut census = Census::default();
    let mut others = Vec::new();
    for table in tables {
        match claims.inboxes.remove(&table.oid) {
            Some(record) => census.inboxes.push((table, record)),
            None => others.push(table),
        }
    }
    census.orphans = claims.orphans;
    census.others = others
        .into_iter()
        .map(|table| describe_other(table, &census.inboxes, remembered, now))
        .collect();
    census
}

impl Census {
    /// What a new inbox would replace under each name. `init`, `adopt` and the status all ask here.
    pub(crate) fn namesakes(&self) -> HashMap<QualifiedName, Namesake> {
        let mut namesakes = HashMap::new();
        for (inbox, record) in &self.inboxes {
            let Some(record) = record else { continue };
            for name in record.names().filter(|name| **name != inbox.name) {
                let stored = choose_policy(inbox, Some(record), record.stored.id);
                namesakes.insert(name.clone(), Namesake::Renamed(stored));
            }
        }
        for Record { stored, .. } in &self.orphans {
            namesakes.insert(stored.table.clone(), Namesake::Dropped(stored.clone()));
        }
        namesakes
    }

    /// The other table to which the functions of `table` belong. That is the inbox which uses them,
    /// or else the former inbox which they name.
    pub(crate) fn owner_of_functions(&self, table: &Parent) -> Option<&Parent> {
        let prefix = table.object_prefix()?;
        let inboxes = self.inboxes.iter().map(|(inbox, _)| inbox);
        let others = self.others.iter().map(|other| &other.table);
        inboxes
            .chain(others.filter(|other| has_own_functions(other)))
            .find(|owner| owner.object_prefix() == Some(prefix))
            .filter(|owner| owner.oid != table.oid)
    }
}

/// The tables that the rules have made inboxes so far.
#[derive(Default)]
struct Claims {
    /// By the table's oid.
    inboxes: HashMap<u32, Option<Record>>,
    /// The prefixes of their functions' names.
    prefixes: HashSet<QualifiedName>,
    orphans: Vec<Record>,
}

impl Claims {
    /// Whether a table is no inbox yet, and could be one.
    fn can_claim(&self, table: &Parent) -> bool {
        let prefix = table.object_prefix();
        !self.inboxes.contains_key(&table.oid)
            && table.has_our_comments()
            && prefix.is_none_or(|prefix| !self.prefixes.contains(prefix))
    }

    fn add(&mut self, table: &Parent, record: Option<Record>) {
        self.inboxes.insert(table.oid, record);
        // Without triggers of its own, a table has the prefix of whatever partitions it received.
        if has_our_triggers(table) {
            self.prefixes.extend(table.object_prefix().cloned());
        }
    }

    fn match_records(&mut self, tables: &[Parent], belongs: impl Fn(&Record, &Parent) -> bool) {
        for table in tables {
            let found = self.orphans.iter().position(|it| belongs(it, table));
            if let Some(index) = found
                && self.can_claim(table)
            {
                let record = self.orphans.remove(index);
                self.add(table, Some(record));
            }
        }
    }
}

/// Rule 1. A record that has no table version yet knows its table by the newest partition.
fn was_last_seen(record: &Record, table: &Parent, remembered: &Remembered) -> bool {
    if let Some(version) = &record.table_version {
        return *version == table.table_version;
    }
    let id = record.stored.id;
    remembered.newest_partition(id).is_some_and(|newest| {
        table.attached().any(|it| it.name == newest.name)
            && table.stored_policy().is_some_and(|policy| policy.id == id)
    })
}

/// Rule 2.
fn has_recorded_name(record: &Record, table: &Parent) -> bool {
    let id = record.stored.id;
    record.stored.table == table.name && table.stored_policy().is_none_or(|it| it.id == id)
}

/// Rule 3.
///
/// A table may have no function that names a table: it has lost them, has none beside Citus, or is
/// a UUIDv7 inbox of a revision before 4. Its policy must then name it. That proves less, because a
/// search and replace in a dump changes the policy too, so no other table may have a claim.
fn is_inbox_without_record(
    table: &Parent,
    tables: &[Parent],
    claims: &Claims,
    remembered: &Remembered,
) -> bool {
    if let Some(is_named) = is_named_by_its_functions(table) {
        return is_named;
    }
    let Some(policy) = table.stored_policy() else {
        return table.has_unreadable_policy() && has_own_functions(table);
    };
    let has_id = |record: &Record| record.stored.id == policy.id;
    let has_rival = match table.object_prefix() {
        None => remembered.records.iter().any(has_id),
        Some(prefix) => {
            let uses_them = |it: &&Parent| it.object_prefix() == Some(prefix);
            let mut owners = tables
                .iter()
                .filter(uses_them)
                .filter(|it| has_own_functions(it));
            let is_only_owner = has_own_functions(table) && owners.all(|it| it.oid == table.oid);
            !is_only_owner || claims.orphans.iter().any(has_id)
        }
    };
    policy.table == table.name && !has_rival
}

/// Whether a table's functions name it, or else are named after it.
fn has_own_functions(table: &Parent) -> bool {
    is_named_by_its_functions(table).unwrap_or_else(|| {
        let prefix = table.object_prefix();
        has_our_triggers(table) && prefix.is_some_and(|prefix| prefix.name == table.name.name)
    })
}

fn has_our_triggers(table: &Parent) -> bool {
    table.triggers.iter().any(Trigger::has_our_name)
}

/// Rule 4.
fn describe_other(
    table: Parent,
    inboxes: &[(Parent, Option<Record>)],
    remembered: &Remembered,
    now: DateTime<Utc>,
) -> OtherTable {
    let today = Bound::At(Day::containing(now).start());
    let our_partitions = || table.attached().filter(|partition| partition.is_marked());
    let present_days = remembered.present_days(today);
    let taken_days: Vec<PartitionRow> = our_partitions()
        .filter_map(|partition| present_days.get(&partition.name))
        .map(|row| (*row).clone())
        .collect();

    let is_present = |partition: &Relation| partition.range().is_some_and(|it| it.from >= today);
    let likeness = if !taken_days.is_empty() {
        Some(Likeness::PresentDays)
    } else if let Some(inbox) = former_bearer_of_name(&table, inboxes) {
        Some(Likeness::FormerName(inbox.clone()))
    } else if has_policy_and_triggers(&table) || our_partitions().any(is_present) {
        Some(Likeness::Copy)
    } else {
        None
    };
    OtherTable {
        table,
        likeness,
        taken_days,
    }
}

/// The inbox that has had this table's name, if its consumers' inserts would fit the table.
fn former_bearer_of_name<'a>(
    table: &Parent,
    inboxes: &'a [(Parent, Option<Record>)],
) -> Option<&'a QualifiedName> {
    inboxes.iter().find_map(|(inbox, record)| {
        let record = record.as_ref()?;
        let has_key = || {
            record
                .stored
                .key
                .iter()
                .all(|it| table.column(it).is_some())
        };
        (record.names().any(|name| *name == table.name) && has_key()).then_some(&inbox.name)
    })
}

/// Where an inbox has no triggers, a policy with the table's own name shows that the table has come
/// from a dump, and not from `create table … (like …)`.
fn has_policy_and_triggers(table: &Parent) -> bool {
    match table.stored_policy() {
        Some(policy) => has_our_triggers(table) || policy.table == table.name,
        None => table.has_unreadable_policy() && has_our_triggers(table),
    }
}

#[cfg(test)]
mod tests;
