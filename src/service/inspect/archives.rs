//! Tells an inbox from its archives and copies, which can have its policy, its triggers and some of
//! its partitions. An inbox's functions belong to one table only.

use std::cmp::Reverse;

use chrono::{DateTime, Utc};

use super::{guard_defects::is_signature_of, remembered::Remembered};
use crate::service::inbox::{Bound, Day, Parent, Relation, StoredPolicy};

/// Returns the present or former inbox whose functions `table` uses, unless that is `table` itself.
///
/// Among the tables that lead to the same functions, the first of these differences decides:
///
/// 1. The table is not an archive.
/// 2. It has a partition for today or a later day.
/// 3. It has any partition.
/// 4. Its name is recorded in the schema `inboxd`.
/// 5. It has the newest of inboxd's partitions.
/// 6. It is the oldest table.
pub(crate) fn inbox_with_same_functions<'a>(
    table: &Parent,
    tables: &'a [Parent],
    remembered: &Remembered,
    now: DateTime<Utc>,
) -> Option<&'a Parent> {
    let prefix = table.object_prefix()?;
    let rank = |table: &Parent| {
        let newest = newest_start(table.partition_relations.iter());
        (
            !is_archive(table, remembered, now),
            newest >= Some(start_of_today(table, remembered, now)),
            !table.partition_relations.is_empty(),
            remembered.copy_of_policy(&table.name).is_some(),
            newest_start(our_partitions(table)),
            Reverse(table.oid),
        )
    };
    tables
        .iter()
        .filter(|other| other.object_prefix() == Some(prefix) && rank(other) > rank(table))
        .max_by_key(|other| rank(other))
}

/// Whether a table has received only past days from an inbox, and is not that inbox itself. This
/// still holds after the inbox has been dropped, unmanaged or undone.
pub(crate) fn is_archive(table: &Parent, remembered: &Remembered, now: DateTime<Utc>) -> bool {
    let has_received_objects = table.objects.is_some() || !table.partition_relations.is_empty();
    let today = start_of_today(table, remembered, now);
    has_received_objects
        && newest_start(our_partitions(table)) < Some(today)
        && !is_original(table, remembered)
}

/// Whether a table has a policy or triggers of inboxd, and the name that their inbox last had.
fn is_original(table: &Parent, remembered: &Remembered) -> bool {
    let policy = table.stored_policy();
    if policy.is_none() && !table.triggers.iter().any(|it| it.has_our_name()) {
        return false;
    }
    match (record_of(table, remembered), table.guard_state()) {
        (Some(record), _) => record.table == table.name,
        (None, Some(guard)) => is_signature_of(&guard.signature, table),
        // The policy alone proves little, because a search and replace in a dump changes it too.
        (None, None) => {
            let prefix = table.object_prefix();
            policy.is_none_or(|policy| policy.table == table.name)
                && prefix.is_none_or(|prefix| prefix.name == table.name.name)
        }
    }
}

/// The start of the present day. Once the inbox's partitions have run out, that is the newest
/// one's.
fn start_of_today(table: &Parent, remembered: &Remembered, now: DateTime<Utc>) -> Bound {
    let last_open = table.guard_state().map(|it| it.open.last_day.start());
    let rows = record_of(table, remembered).and_then(|it| remembered.partitions.get(&it.id));
    let last_recorded = rows.and_then(|rows| rows.iter().map(|row| row.range.from).max());
    [last_open.map(Bound::At), last_recorded]
        .into_iter()
        .flatten()
        .fold(Bound::At(Day::containing(now).start()), Bound::min)
}

/// The record of the inbox whose policy the table has, or else whose name it has.
fn record_of<'a>(table: &Parent, remembered: &'a Remembered) -> Option<&'a StoredPolicy> {
    let id = table.stored_policy().map(|policy| policy.id);
    let by_id = remembered.inboxes.iter().find(|it| Some(it.id) == id);
    by_id.or(remembered.copy_of_policy(&table.name))
}

/// The partitions that have inboxd's comment or its trigger.
fn our_partitions(table: &Parent) -> impl Iterator<Item = &Relation> {
    let is_ours = |it: &&Relation| it.is_marked() || table.has_change_trigger(it);
    table.partition_relations.iter().filter(is_ours)
}

/// A partition's end would say less, because an archive may give a day a wider range.
fn newest_start<'a>(partitions: impl Iterator<Item = &'a Relation>) -> Option<Bound> {
    partitions.filter_map(|it| Some(it.range()?.from)).max()
}
