//! Finds the inboxes of a database, and the policy of each.

use std::collections::{HashMap, HashSet};

use chrono::{DateTime, Utc};
use serde::Deserialize;
use uuid::Uuid;

use super::{Defect, Inbox, Parent, Publication, Relation, access, defects, fit};
use crate::service::inbox::{
    Partition, PartitionRow, Policy, QualifiedName, Scope, Stage, StoredPolicy, marker,
};

/// The catalog facts about all tables that are inboxes, or are expected to be.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Candidates {
    pub(crate) tables: Vec<Parent>,
    /// Detached partitions: standalone tables that have inboxd's comment or its truncate trigger.
    pub(crate) detached: Vec<Relation>,
    pub(crate) publications: Vec<Publication>,
}

/// The state that earlier runs saved about the inboxes, in the schema `inboxd` and in memory.
#[derive(Debug, Clone, Default)]
pub(crate) struct Remembered {
    /// A copy of each policy, as the last run saw it.
    pub(crate) inboxes: Vec<StoredPolicy>,
    pub(crate) partitions: HashMap<Uuid, Vec<PartitionRow>>,
    /// The inboxes to which this process has already applied its settings. It does so only once, so
    /// that two processes with different settings do not keep overwriting each other's policy.
    pub(crate) configured: HashSet<Uuid>,
}

/// A table that is expected to be an inbox, but is missing or unsuitable. inboxd leaves it alone.
#[derive(Debug, Clone)]
pub(crate) struct UnusableTable {
    pub(crate) name: QualifiedName,
    pub(crate) defect: Defect,
}

/// Decides which tables are inboxes, by these rules.
///
/// 1. A table is an inbox if `init` or `adopt` has marked it, even if the settings do not name it.
/// 2. Any role can mark a table of its own. So the table must also be known by name, or its owner
///    must be allowed to write to the schema `inboxd`.
/// 3. A table that the settings or the schema `inboxd` name, and that is not an inbox, is unusable.
///    So is an ordinary table that has taken over the name of a renamed inbox.
pub(crate) fn discover(
    mut candidates: Candidates,
    mut remembered: Remembered,
    scope: &Scope,
    now: DateTime<Utc>,
) -> (Vec<Inbox>, Vec<UnusableTable>) {
    let mut expected = scope.named_tables();
    let (mut inboxes, mut unusable_tables) = (Vec::<Inbox>::new(), Vec::new());
    // A copied table has the same inbox id in its comment. Sort the original first, to keep its id.
    candidates
        .tables
        .sort_by_cached_key(|table| match table.stored_policy() {
            Some(stored) if stored.table == table.name => 0,
            Some(_) => 1,
            None => 2,
        });
    let tables = candidates.tables.iter();
    let ordinary = tables.filter(|table| table.partition_by().is_none());
    let ordinary = Vec::from_iter(ordinary.map(|table| table.name.clone()));
    for table in candidates.tables {
        let mut known = remembered.inboxes.iter().map(|known| &known.table);
        let is_known = expected.contains(&table.name) || known.any(|name| *name == table.name);
        if !(is_known || table.is_managed() && table.owner_may_use_control_schema) {
            continue;
        }
        let mut stored = policy_of(&table, &remembered);
        let old_name = table.stored_policy().map(|old| old.table);
        let is_replaced = old_name.is_some_and(|old| old != table.name && ordinary.contains(&old));
        if is_replaced || inboxes.iter().any(|other| other.stored.id == stored.id) {
            stored.id = Uuid::new_v4();
        }
        expected.retain(|name| *name != table.name);
        remembered.inboxes.retain(|known| known.id != stored.id);
        let name = table.name.clone();
        match assemble(
            table,
            stored,
            &candidates.detached,
            &mut remembered,
            scope,
            now,
        ) {
            Ok(inbox) => inboxes.push(inbox),
            Err(defect) => unusable_tables.push(UnusableTable { name, defect }),
        }
    }
    expected.extend(remembered.inboxes.into_iter().map(|known| known.table));
    for name in expected {
        let is_listed = inboxes.iter().any(|inbox| inbox.parent.name == name)
            || unusable_tables.iter().any(|unusable| unusable.name == name);
        unusable_tables.extend((!is_listed).then_some(UnusableTable {
            name,
            defect: Defect::NoTable,
        }));
    }
    inboxes.retain(|inbox| scope.includes(inbox.name()));
    unusable_tables.retain(|unusable| scope.includes(&unusable.name));
    inboxes.sort_by(|a, b| a.name().cmp(b.name()));
    (inboxes, unusable_tables)
}

/// Reads the policy from the column comment, or else from its copy in the schema `inboxd`.
fn policy_of(table: &Parent, remembered: &Remembered) -> StoredPolicy {
    let name = table.name.clone();
    let copy = remembered.inboxes.iter().find(|known| known.table == name);
    // Other roles can edit the policy's copy in `inboxd.inboxes`. So keep only those of its
    // consumer roles that can read the inbox already.
    let copy = copy.cloned().map(|mut copy| {
        let consumers = &table.readers() - &table.backup_roles();
        copy.policy
            .consumer_roles
            .retain(|role| consumers.contains(role));
        copy.logins.clear();
        copy
    });
    if table.has_unreadable_policy() {
        // Do not use the copy: it may be outdated, and drop partitions that the policy would keep.
        let id = Uuid::new_v5(&Uuid::nil(), name.to_string().as_bytes());
        return StoredPolicy::new(copy.map_or(id, |copy| copy.id), name, Policy::unknown());
    }
    match table.stored_policy().or(copy) {
        Some(stored) => StoredPolicy {
            version: marker::VERSION,
            table: name,
            ..stored
        },
        None => StoredPolicy::new(Uuid::new_v4(), name, Policy::unknown()),
    }
}

fn assemble(
    table: Parent,
    mut stored: StoredPolicy,
    detached: &[Relation],
    remembered: &mut Remembered,
    scope: &Scope,
    now: DateTime<Utc>,
) -> Result<Inbox, Defect> {
    let settings = scope.settings_for(&table.name);
    let key = fit(&table, settings.partition_by)?;
    if !table.is_managed() {
        return Err(Defect::NotManaged);
    }
    if stored.key.is_empty() {
        stored.other_keys = key.count_other_keys(&table);
    }
    stored.key = key.names();
    if !remembered.configured.contains(&stored.id) && !table.has_unreadable_policy() {
        stored.change(&settings, now);
    }
    stored.logins = access::logins(&table, &stored);
    let seen = remembered.partitions.remove(&stored.id).unwrap_or_default();
    let given_up = detached.iter().filter(|day| day.marker().is_none());
    let mut inbox = Inbox {
        partitions: Partition::list(&table, detached, seen),
        abandoned_days: given_up.map(|day| day.name.clone()).collect(),
        guard: table.guard_state(),
        defects: defects::find(&table, &key, &stored),
        partition_by: table.partition_by().unwrap_or_default(),
        parent: table,
        key,
        stored,
        settings,
    };
    inbox.apply_closings();
    let mut partitions = std::mem::take(&mut inbox.partitions);
    // Forget a dropped or abandoned partition, unless it held messages that have not expired yet.
    let is_taken = |day: &Partition| day.stage == Stage::Gone || day.is_detached_and_unmarked();
    partitions.retain(|day| !is_taken(day) || inbox.is_lost(day, now));
    inbox.partitions = partitions;
    Ok(inbox)
}
