//! Finds the inboxes of a database, and the policy that is stored for each.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use serde::Deserialize;
use uuid::Uuid;

use super::{access, defects, fit, partitions};
use crate::service::inbox::{
    Defect, Inbox, Parent, PartitionRow, Policy, Publication, QualifiedName, Relation, Stage,
    StoredPolicy,
};

/// The catalog facts about all tables that are inboxes, or are expected to be.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Candidates {
    pub(crate) tables: Vec<Parent>,
    /// Detached partitions: standalone tables that have inboxd's comment or its truncate trigger.
    pub(crate) detached: Vec<Relation>,
    pub(crate) publications: Vec<Publication>,
}

/// The state that earlier runs saved about the inboxes, in the schema `inboxd`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Remembered {
    /// A copy of each policy, as the last run saw it.
    pub(crate) inboxes: Vec<StoredPolicy>,
    pub(crate) partitions: HashMap<Uuid, Vec<PartitionRow>>,
}

impl Remembered {
    fn copy_of_policy(&self, table: &QualifiedName) -> Option<&StoredPolicy> {
        self.inboxes.iter().find(|copy| copy.table == *table)
    }
}

/// The result of [`discover`].
#[derive(Debug, Default)]
pub(crate) struct Discovered {
    /// Sorted by name.
    pub(crate) inboxes: Vec<Inbox>,
    pub(crate) unusable_tables: Vec<UnusableTable>,
}

impl Discovered {
    fn has_table(&self, name: &QualifiedName) -> bool {
        self.inboxes.iter().any(|inbox| inbox.name() == name)
            || self.unusable_tables.iter().any(|table| table.name == *name)
    }

    fn has_id(&self, id: Uuid) -> bool {
        self.inboxes.iter().any(|inbox| inbox.stored.id == id)
    }
}

/// A table that is expected to be an inbox, but is missing or unsuitable. inboxd leaves it alone.
#[derive(Debug, Clone)]
pub(crate) struct UnusableTable {
    pub(crate) name: QualifiedName,
    pub(crate) defect: Defect,
}

/// Decides which tables are inboxes, by these rules. `named` has the tables that the operator has
/// named.
///
/// 1. A table is an inbox if `init` or `adopt` has marked it, even if the operator has not named it.
/// 2. Any role can mark a table of its own. So the table must also be known by name, or its owner
///    must be allowed to write to the schema `inboxd`.
/// 3. A table that the operator or the schema `inboxd` names, and that is not an inbox, is unusable.
///    So is an ordinary table that has taken over the name of a renamed inbox.
pub(crate) fn discover(
    candidates: Candidates,
    mut remembered: Remembered,
    named: &[QualifiedName],
    now: DateTime<Utc>,
) -> Discovered {
    let Candidates {
        mut tables,
        detached,
        ..
    } = candidates;
    tables.sort_by_cached_key(originals_first);
    let ordinary_tables: Vec<QualifiedName> = tables
        .iter()
        .filter(|table| table.partition_by().is_none())
        .map(|table| table.name.clone())
        .collect();

    let mut found = Discovered::default();
    for table in tables {
        let name = table.name.clone();
        let is_known = named.contains(&name) || remembered.copy_of_policy(&name).is_some();
        let is_trusted = table.is_managed() && table.owner_may_use_control_schema;
        if !is_known && !is_trusted {
            continue;
        }

        let mut stored = policy_of(&table, &remembered);
        if is_replaced(&table, &ordinary_tables) || found.has_id(stored.id) {
            stored.id = Uuid::new_v4();
        }
        remembered.inboxes.retain(|copy| copy.id != stored.id);
        let seen = remembered.partitions.remove(&stored.id).unwrap_or_default();
        match assemble(table, stored, &detached, seen, now) {
            Ok(inbox) => found.inboxes.push(inbox),
            Err(defect) => found.unusable_tables.push(UnusableTable { name, defect }),
        }
    }

    let unmatched = remembered.inboxes.iter().map(|copy| &copy.table);
    for name in named.iter().chain(unmatched) {
        if !found.has_table(name) {
            found.unusable_tables.push(UnusableTable {
                name: name.clone(),
                defect: Defect::NoTable,
            });
        }
    }
    found.inboxes.sort_by(|a, b| a.name().cmp(b.name()));
    found
}

/// A copied table has the same inbox id in its comment. The original comes first, and keeps the id.
fn originals_first(table: &Parent) -> u8 {
    match table.stored_policy() {
        Some(stored) if stored.table == table.name => 0,
        Some(_) => 1,
        None => 2,
    }
}

/// Whether the table was renamed, and an ordinary table has taken over its old name.
fn is_replaced(table: &Parent, ordinary_tables: &[QualifiedName]) -> bool {
    table
        .stored_policy()
        .is_some_and(|old| old.table != table.name && ordinary_tables.contains(&old.table))
}

/// Reads the policy from the column comment, or else from its copy in the schema `inboxd`.
fn policy_of(table: &Parent, remembered: &Remembered) -> StoredPolicy {
    let name = table.name.clone();
    if let Some(stored) = table.stored_policy() {
        return StoredPolicy {
            table: name,
            ..stored
        };
    }

    let copy = remembered.copy_of_policy(&name);
    if table.has_unreadable_policy() {
        // Do not use the copy: it may be outdated, and drop partitions that the policy would keep.
        let id = match copy {
            Some(copy) => copy.id,
            None => Uuid::new_v5(&Uuid::nil(), name.to_string().as_bytes()),
        };
        return StoredPolicy::new(id, name, Policy::unknown());
    }
    match copy {
        Some(copy) => without_new_access(copy.clone(), table),
        None => StoredPolicy::new(Uuid::new_v4(), name, Policy::unknown()),
    }
}

/// Other roles can edit the copy of a policy. So it keeps only the consumer roles that can read the
/// inbox already.
fn without_new_access(mut copy: StoredPolicy, table: &Parent) -> StoredPolicy {
    let consumers = &table.readers() - &table.backup_roles();
    copy.policy
        .consumer_roles
        .retain(|role| consumers.contains(role));
    copy.logins.clear();
    copy
}

/// Combines the facts about a table with its policy, and with the days that earlier runs have seen.
fn assemble(
    table: Parent,
    mut stored: StoredPolicy,
    detached: &[Relation],
    seen: Vec<PartitionRow>,
    now: DateTime<Utc>,
) -> Result<Inbox, Defect> {
    let key = fit(&table, None)?;
    if !table.is_managed() {
        return Err(Defect::NotManaged);
    }

    if stored.key.is_empty() {
        stored.other_keys = key.count_other_keys(&table);
    }
    stored.key = key.names();
    stored.logins = access::logins(&table, &stored);

    let abandoned_days = detached
        .iter()
        .filter(|day| day.marker().is_none())
        .map(|day| day.name.clone())
        .collect();
    let mut inbox = Inbox {
        partitions: partitions::list(&table, detached, seen),
        abandoned_days,
        guard: table.guard_state(),
        defects: defects::find(&table, &key, &stored),
        partition_by: table.partition_by().unwrap_or_default(),
        parent: table,
        key,
        stored,
    };
    inbox.apply_closings();
    forget_taken_days(&mut inbox, now);
    Ok(inbox)
}

/// Forgets each dropped or abandoned partition, unless it held messages that have not expired yet.
fn forget_taken_days(inbox: &mut Inbox, now: DateTime<Utc>) {
    let mut partitions = std::mem::take(&mut inbox.partitions);
    partitions.retain(|day| {
        let is_taken = day.stage == Stage::Gone || day.is_detached_and_unmarked();
        !is_taken || inbox.is_lost(day, now)
    });
    inbox.partitions = partitions;
}
