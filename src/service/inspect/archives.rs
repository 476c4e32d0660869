//! Tells an inbox from its archives and copies, which can have its policy, its triggers and some of
//! its partitions. An inbox's functions belong to one table only.

use std::cmp::Reverse;

use chrono::{DateTime, Utc};

use super::{guard_defects::is_signature_of, remembered::Remembered};
use crate::service::inbox::{Bound, Parent, StoredPolicy};

/// Returns the table that owns the functions to which `table` leads, if that is another one.
///
/// Among the tables that lead to the same functions, the first of these differences decides:
///
/// 1. The table is not an archive.
/// 2. It has partitions.
/// 3. Its name is recorded in the schema `inboxd`.
/// 4. It has the newest partition.
/// 5. It is the oldest table.
pub(crate) fn inbox_with_same_functions<'a>(
    table: &Parent,
    tables: &'a [Parent],
    remembered: &Remembered,
    now: DateTime<Utc>,
) -> Option<&'a Parent> {
    let prefix = table.object_prefix()?;
    let rank = |table: &Parent| {
        (
            !is_archive(table, remembered, now),
            !table.partition_relations.is_empty(),
            remembered.copy_of_policy(&table.name).is_some(),
            end_of_our_partitions(table),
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
    let policy = table.stored_policy();
    let record = policy
        .as_ref()
        .and_then(|policy| remembered.inboxes.iter().find(|it| it.id == policy.id))
        .or(remembered.copy_of_policy(&table.name));

    // Once the partitions have run out, the newest one still counts as today's.
    let last_open = table.guard_state().map(|it| it.open.last_day.start());
    let rows = record.and_then(|record| remembered.partitions.get(&record.id));
    let last_recorded = rows.and_then(|rows| rows.iter().map(|row| row.range.from).max());
    let today = [last_open.map(Bound::At), last_recorded]
        .into_iter()
        .flatten()
        .fold(Bound::At(now), Bound::min);

    let has_only_past_days = end_of_our_partitions(table) <= today;
    let has_received_objects = table.objects.is_some() || !table.partition_relations.is_empty();
    has_received_objects && has_only_past_days && !is_original(table, record)
}

/// Whether a table has a policy or triggers of inboxd, and the name that their inbox last had. That
/// name comes from the record, or else from the guard. The policy is the last resort, because a
/// search and replace in a dump changes its name too.
fn is_original(table: &Parent, record: Option<&StoredPolicy>) -> bool {
    let policy = table.stored_policy();
    if policy.is_none() && !table.triggers.iter().any(|it| it.has_our_name()) {
        return false;
    }
    match (record, table.guard_state()) {
        (Some(record), _) => record.table == table.name,
        (None, Some(guard)) => is_signature_of(&guard.signature, table),
        (None, None) => policy.is_none_or(|policy| policy.table == table.name),
    }
}

/// The end of the newest partition that has inboxd's comment or trigger.
fn end_of_our_partitions(table: &Parent) -> Bound {
    table
        .partition_relations
        .iter()
        .filter(|partition| partition.is_marked() || table.has_change_trigger(partition))
        .filter_map(|partition| Some(partition.range()?.to))
        .max()
        .unwrap_or(Bound::Min)
}
