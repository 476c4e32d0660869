//! Combines the facts about an inbox's table with its policy, and with what earlier runs have seen.

use std::collections::BTreeSet;

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::{check_layout, consumer_access, defects, partitions, remembered::Record};
use crate::service::inbox::{
    Bound, Day, Defect, Doubled, Inbox, Parent, Partition, PartitionRow, Policy, Range, Relation,
    Safeguards, Stage, StoredPolicy, marker,
};

/// Reads the policy from the column comment. If there is none, it uses the copy in the record. If
/// the comment is unreadable or there is no copy, nothing expires.
pub(super) fn choose_policy(table: &Parent, record: Option<&Record>, id: Uuid) -> StoredPolicy {
    let name = table.name.clone();
    let stored = match (table.stored_policy(), record) {
        (Some(stored), _) => stored,
        // Beside an unreadable comment, the copy may be outdated, and drop what the policy keeps.
        (None, Some(record)) if !table.has_unreadable_policy() => {
            without_new_access(record.stored.clone(), table)
        }
        (None, _) => StoredPolicy::new(id, name.clone(), Policy::unknown()),
    };
    StoredPolicy {
        id,
        table: name,
        ..stored
    }
}

/// Returns the copy of a policy with only those consumer roles that can use the inbox already.
/// Other roles can edit the copy, and must not gain access through it.
fn without_new_access(mut copy: StoredPolicy, table: &Parent) -> StoredPolicy {
    // A backup role reads but cannot insert, so this leaves the roles that can do both.
    let consumers = &table.readers() - &table.backup_roles();
    copy.policy
        .consumer_roles
        .retain(|role| consumers.contains(role));
    // The logins are not trusted either. `assemble_inbox` chooses them again.
    copy.logins.clear();
    copy
}

/// Combines the facts about a table with its policy, and with the partitions that earlier runs have
/// seen. `is_recorded` says whether the schema `inboxd` knows the inbox.
pub(super) fn assemble_inbox(
    table: Parent,
    mut stored: StoredPolicy,
    configured: Safeguards,
    detached: &[Relation],
    rows: Vec<PartitionRow>,
    is_recorded: bool,
    now: DateTime<Utc>,
) -> Result<Inbox, Defect> {
    let any_partitioning = None;
    let key = check_layout(&table, any_partitioning)?;

    // The policy is new or was lost, so the unique indexes that exist now are accepted.
    if stored.key.is_empty() {
        stored.other_keys = key.count_other_keys(&table);
    }
    stored.version = marker::VERSION;
    stored.key = key.names();
    stored.logins = consumer_access::choose_logins(&table, &stored);

    let abandoned_partitions = detached
        .iter()
        .filter(|partition| partition.marker().is_none())
        .map(|partition| partition.name.clone())
        .collect();
    let mut inbox = Inbox {
        is_from_dump: partitions::have_new_oids(&table, &rows),
        partitions: partitions::list(&table, detached, rows),
        abandoned_partitions,
        configured,
        lock_timeout: None,
        doubled: Doubled::default(),
        has_failed_test: false,
        former_names: BTreeSet::new(),
        guard: table.guard_state(),
        defects: defects::find(&table, &key, &stored),
        // `check_layout` has made sure that the table is partitioned in one of the two ways.
        partition_by: table.partition_by().unwrap_or_default(),
        parent: table,
        key,
        stored,
    };
    // A newly adopted inbox may lack partitions too, but it has a record.
    if !is_recorded {
        inbox.partitions.extend(unrecorded_losses(&inbox, now));
    }
    inbox.partitions.sort_by_key(|partition| partition.range);
    // This comes first, because a loss is harmless only once its retention has ended.
    inbox.set_retention_starts();
    forget_harmless_losses(&mut inbox, now);
    Ok(inbox)
}

/// Stands in for the partitions that have vanished together with their records, as when our schemas
/// were dropped, or a dump of the parent alone was restored. These count as lost:
///
/// 1. Everything up to today, if the inbox has no partition.
/// 2. In a UUIDv7 inbox, the gaps between its partitions, which a run would fill with empty ones.
/// 3. There, also the time after its last partition, if our functions have vanished too.
fn unrecorded_losses(inbox: &Inbox, now: DateTime<Utc>) -> Vec<Partition> {
    let table = &inbox.parent;
    let end_of_today = Bound::At(Day::containing(now).end());
    let is_empty = inbox.partitions.is_empty() && table.partition_relations.is_empty();

    let mut gaps = Vec::new();
    if is_empty {
        gaps.push((Bound::Min, end_of_today));
    } else if !table.is_guarded() {
        let end_of = |partition: &Partition| partition.range.to.max(inbox.stored.removed_until);
        for pair in inbox.partitions.windows(2) {
            gaps.push((end_of(&pair[0]), pair[1].range.from.min(end_of_today)));
        }
        let lacks_functions = table.takes_triggers() && table.objects.is_none();
        if lacks_functions && let Some(last) = inbox.partitions.last() {
            gaps.push((end_of(last), end_of_today));
        }
    }
    gaps.into_iter()
        .filter(|(from, to)| from < to)
        .map(|(from, to)| Partition::unrecorded(&inbox.object_names(), Range { from, to }))
        .collect()
}

/// Forgets each dropped or abandoned partition, unless it held messages that have not expired yet.
fn forget_harmless_losses(inbox: &mut Inbox, now: DateTime<Utc>) {
    for partition in std::mem::take(&mut inbox.partitions) {
        let is_missing = partition.stage == Stage::Gone || partition.is_detached_and_unmarked();
        if !is_missing || inbox.is_lost(&partition, now) {
            inbox.partitions.push(partition);
        } else if !inbox.parent.is_guarded() && partition.range.ends_by(now) {
            // A longer retention must not bring it back, because its duplicates would pass.
            inbox.stored.removed_until = inbox.stored.removed_until.max(partition.range.to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    fn edit_policy(facts: &mut Facts, from: &str, to: &str) {
        let comment = facts.table.policy_comment.as_mut().unwrap();
        assert!(comment.contains(from), "{comment}");
        *comment = comment.replace(from, to);
    }

    #[test]
    fn a_lost_policy_comes_from_its_copy_but_one_that_cannot_be_read_keeps_every_partition() {
        let with_other_copy = Facts::guarded().with(|facts| {
            facts.copy.as_mut().unwrap().policy.retention = Some(DAY);
        });
        cases! {
            given facts = with_other_copy.clone();
            check facts.inbox().policy().retention;

            unchanged() => Some(3 * DAY);
            facts.table.policy_comment = None => Some(DAY);
            facts.table.policy_comment = Some("The day of the insert".into()) => Some(DAY);
            { facts.table.policy_comment = None; facts.copy = None } => None;
            edit_policy(&mut facts, r#""version":3"#, r#""version":4"#) => None;
            edit_policy(&mut facts, r#","version":3"#, "") => None;
            edit_policy(&mut facts, r#""ahead""#, r#""unknown":1,"ahead""#) => None;
            edit_policy(&mut facts, "3days", "3s") => None;
            edit_policy(&mut facts, "{", "") => None;
        }
    }

    #[test]
    fn the_copy_of_a_policy_cannot_grant_access() {
        let mut facts = Facts::guarded();
        facts.table.policy_comment = None;
        facts.table.grants.push(grant("backup", "SELECT"));
        let roles = &mut facts.copy.as_mut().unwrap().policy.consumer_roles;
        roles.extend([id("backup"), id("intruder")]);

        assert_eq!(facts.inbox().policy().consumer_roles, [id("consumers")]);
    }

    #[test]
    fn an_inbox_without_partitions_or_records_has_lost_its_messages_unless_it_was_just_adopted() {
        let lost =
            |facts: &Facts| brief(facts.inbox().lost(at(22, 12)).map(|lost| &lost.name.name));
        let drop_our_schemas = |facts: &mut Facts, adopted_partitions| {
            facts.table.partition_relations.truncate(adopted_partitions);
            facts.table.objects = None;
            facts.copy = None;
        };
        cases! {
            given facts = Facts::guarded().with(|facts| facts.rows.clear());
            check lost(&facts);

            unchanged() => "";
            facts.table.partition_relations.clear() => "";
            { facts.copy = None; facts.table.partition_relations.clear() } => "inbox_*";
        }
        cases! {
            given facts = Facts::by_message_id().with(|facts| facts.rows.clear());
            check lost(&facts);

            facts.copy = None => "";
            facts.table.partition_relations.clear() => "";
            drop_our_schemas(&mut facts, 0) => "inbox_*";
            drop_our_schemas(&mut facts, 2) => "inbox_2026_12_20_*";
            { facts.copy = None; facts.table.partition_relations.truncate(2) } => "";
            { facts.copy = None; facts.drop_partition(21) } => "inbox_2026_12_21_*";
            { facts.copy = None; facts.drop_partition(23) } => "";
            drop_our_schemas(&mut facts, 5) => "";
        }
    }

    #[test]
    fn an_expired_uuidv7_partition_that_somebody_has_dropped_counts_as_removed() {
        cases! {
            given facts = Facts::by_message_id();
            check facts.inbox().stored.removed_until;

            facts.drop_partition(18) => Bound::At(at(19, 0));
            facts.drop_partition(20) => Bound::Min;
            facts.drop_partition(23) => Bound::Min;
        }
    }

    #[test]
    fn a_partition_that_somebody_has_taken_is_forgotten_unless_its_messages_count() {
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().partitions.iter().map(|partition| &partition.name));

            facts.drop_partition(19) => "18, 19, 20, 21, 22, 23, 24";
            facts.drop_partition(18) => "19, 20, 21, 22, 23, 24";
            facts.drop_partition(23) => "18, 19, 20, 21, 22, 24";
            facts.detach(18) => "18, 19, 20, 21, 22, 23, 24";
            { facts.detach(18); facts.partition(18).comment = None } => "19, 20, 21, 22, 23, 24";
        }
    }
}
