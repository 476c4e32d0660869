//! The statements that create and attach partitions.
//!
//! `create table … partition of` locks the inbox exclusively, which blocks inserts. So a partition
//! is created as a separate table and then attached.

use super::{alter, comments, grants, triggers};
use crate::service::{
    inbox::{
        Bound, Day, Inbox, PartitionBy, PartitionMarker, QualifiedName, Range, Relation,
        ReplicaIdentity, Stage, first_uuid,
    },
    plan::Target,
    postgres::{Sql, ToSql, key_sql, sql, sql_file},
};

/// The definition of the column `inbox_day`, padded to line up in a `create table`.
pub(crate) fn day_column_sql(inbox: &Inbox) -> Sql {
    sql!(
        "inbox_day    date not null default {function}()",
        function = inbox.object_names().day_function()
    )
}

/// Creates and attaches the first partition of a new inbox.
pub(crate) fn create_for_day_sql(inbox: &Inbox, day: Day) -> Vec<Sql> {
    let target = Target {
        partition: inbox.object_names().partition(day),
        range: day.into(),
    };
    let mut statements = create_sql(&target, inbox);
    statements.push(attach_sql(&target, inbox));
    statements
}

/// Creates a partition as a separate table, with its unique keys. Attaching adds the other indexes.
pub(crate) fn create_sql(target: &Target, inbox: &Inbox) -> Vec<Sql> {
    create_with_indexes_sql(target, inbox, &[])
}

/// Like [`create_sql`], with copies of these indexes, so that attaching need not build them.
pub(crate) fn create_with_indexes_sql(
    target: &Target,
    inbox: &Inbox,
    plain_indexes: &[QualifiedName],
) -> Vec<Sql> {
    let parent = &inbox.parent;
    let partition = &target.partition;
    let mut statements = create_table_sql(target, inbox);
    statements.extend(triggers::create_on_partition_sql(inbox, partition));

    // Add the unique key only if the parent lacks it. Otherwise attaching creates it.
    let needs_own_key = inbox.key.find_index(&parent.unique_indexes).is_none();
    if needs_own_key {
        let add_key = key_sql::add_constraint(&inbox.key);
        statements.push(sql!(
            "alter table {partition} {add_key}",
            partition,
            add_key
        ));
    }
    if let Some(newest) = parent
        .partition_relations
        .iter()
        .max_by_key(|other| other.range())
    {
        statements.extend(copy_indexes_sql(partition, newest, inbox, plain_indexes));
        statements.extend(alter::copy_storage_parameters_sql(partition, newest));
    }

    let has_primary_key = parent.unique_indexes.iter().any(|index| index.is_primary)
        || (needs_own_key && !inbox.key.is_nullable());
    let identity = parent.needed_identity_of_partition(has_primary_key);
    if identity != ReplicaIdentity::Default {
        statements.push(alter::replica_identity_sql(partition, identity));
    }

    if parent.has_row_security {
        statements.push(alter::enable_row_security_sql(partition));
    }
    statements.extend(grants::restrict_sql(parent, vec![partition]));
    statements
}

/// Creates the table of a partition, and marks it as ours. If it replaces a lost one, it is also
/// marked as damaged.
fn create_table_sql(target: &Target, inbox: &Inbox) -> Vec<Sql> {
    let partition = &target.partition;
    let replaces_lost_partition = inbox
        .partitions
        .iter()
        .any(|other| other.range == target.range && other.stage == Stage::Gone);
    let marker = PartitionMarker {
        is_damaged: replaces_lost_partition,
        ..PartitionMarker::named(partition)
    };

    let mut statements = Vec::new();
    if let Some(name) = &inbox.parent.tablespace {
        statements.push(sql!("set local default_tablespace = {name}", name));
    }
    // The partition will be dropped as a whole, so vacuuming it after inserts gains nothing. A
    // vacuum that truncates the file would also block inserts.
    statements.push(sql!(
        "create table {partition} (
  like {inbox} including constraints including generated including storage including compression
) with (autovacuum_vacuum_insert_threshold = -1, vacuum_truncate = false)",
        partition,
        inbox = inbox.name(),
    ));
    statements.push(comments::set_marker_sql(partition, &marker));
    statements
}

/// Copies `plain_indexes` and an adopted table's further keys to a new partition, unless the parent
/// has those keys. `None` if there is nothing to copy.
///
/// A key becomes a plain index where it is copied from the adopted table, because a new message
/// with a repeated value would be skipped like a duplicate. A value can be corrected afterwards,
/// but a skipped message is gone. The same applies to a key that a cancelled undo has restored.
/// An inbox that was adopted before 0.16 keeps copying its accepted keys, except serial ones.
fn copy_indexes_sql(
    partition: &QualifiedName,
    newest: &Relation,
    inbox: &Inbox,
    plain_indexes: &[QualifiedName],
) -> Option<Sql> {
    let mut indexes: Vec<String> = plain_indexes.iter().map(QualifiedName::quoted).collect();
    let mut former_keys = Vec::new();
    let is_original = inbox.partition_by == PartitionBy::InboxDay && newest.is_adopted();
    // The oldest indexes come first. Copy only those that the table had when it became an inbox.
    let keys = inbox.key.other_indexes(newest);
    for index in keys.take(inbox.stored.other_keys) {
        let is_plain = newest.former_keys.contains(index);
        if !is_plain && index.origin.table == *inbox.name() {
            continue;
        }
        let is_former = is_plain || is_original || index.is_restored_key();
        if is_former || inbox.parent.has_serial_in(index) {
            former_keys.push(index.name.quoted());
        }
        indexes.push(index.name.quoted());
    }

    if indexes.is_empty() {
        return None;
    }
    Some(sql!(
        sql_file!("partitions/copy_indexes"),
        indexes,
        former_keys,
        inbox = inbox.name().quoted(),
        partition = partition.quoted()
    ))
}

/// Returns the SQL condition that a row belongs to this range.
pub(crate) fn within_sql(range: Range, inbox: &Inbox) -> Sql {
    let bounds = [lower_bound_sql, upper_bound_sql].map(|bound| bound(range, inbox));
    between_sql(range, bounds, inbox)
}

/// Like [`within_sql`], but does not search for the neighbours, and so suits a loop over all
/// partitions. It can be wrong about the UUIDs of the millisecond at either bound.
pub(crate) fn roughly_within_sql(range: Range, inbox: &Inbox) -> Sql {
    let bounds = [range.from, range.to].map(|bound| bound_sql(bound, inbox.partition_by));
    between_sql(range, bounds, inbox)
}

fn between_sql(range: Range, [from, to]: [Sql; 2], inbox: &Inbox) -> Sql {
    let column = &inbox.parent.range_column;
    let mut within = vec![sql!("{column} is not null", column)];
    if let Bound::At(_) = range.from {
        within.push(sql!("{column} >= {from}", column, from));
    }
    if let Bound::At(_) = range.to {
        within.push(sql!("{column} < {to}", column, to));
    }
    Sql::join(within, " and ")
}

pub(crate) fn attach_sql(target: &Target, inbox: &Inbox) -> Sql {
    sql!(
        "alter table {inbox} attach partition {partition}\n  for values from ({from}) to ({to})",
        inbox = inbox.name(),
        partition = target.partition,
        from = lower_bound_sql(target.range, inbox),
        to = upper_bound_sql(target.range, inbox)
    )
}

/// A partition begins exactly where its neighbour ends. Many UUIDs stand for the same time, and a
/// partition that another tool has created may use any of them.
fn lower_bound_sql(range: Range, inbox: &Inbox) -> Sql {
    let end_of = |neighbour: &Relation| neighbour.upper_uuid_at(range.from.instant()?);
    match inbox
        .parent
        .partition_relations
        .iter()
        .filter_map(end_of)
        .max()
    {
        Some(id) => id.to_sql(),
        None => bound_sql(range.from, inbox.partition_by),
    }
}

/// A partition ends exactly where its neighbour begins.
fn upper_bound_sql(range: Range, inbox: &Inbox) -> Sql {
    let start_of = |neighbour: &Relation| neighbour.lower_uuid_at(range.to.instant()?);
    match inbox
        .parent
        .partition_relations
        .iter()
        .filter_map(start_of)
        .min()
    {
        Some(id) => id.to_sql(),
        None => bound_sql(range.to, inbox.partition_by),
    }
}

/// Formats a bound as a value of the column by which the inbox is partitioned.
fn bound_sql(bound: Bound, partition_by: PartitionBy) -> Sql {
    match (bound, partition_by) {
        (Bound::Min, _) => sql!("minvalue"),
        (Bound::Max, _) => sql!("maxvalue"),
        (Bound::At(instant), PartitionBy::InboxDay) => Day::containing(instant).to_sql(),
        (Bound::At(instant), PartitionBy::MessageId) => first_uuid(instant).to_sql(),
    }
}
