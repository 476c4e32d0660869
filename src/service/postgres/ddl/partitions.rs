//! The statements that create and attach partitions.
//!
//! `create table … partition of` locks the inbox exclusively, which blocks inserts. So a partition
//! is created as a separate table and then attached.

use super::{alter, grants, triggers};
use crate::service::{
    inbox::{Bound, Day, PartitionBy, PartitionMarker, QualifiedName, Range, Stage, first_uuid},
    inspect::{Inbox, Relation, ReplicaIdentity},
    plan::Target,
    postgres::{Sql, ToSql, key_sql, sql, sql_file},
};

pub(crate) fn day_column(inbox: &Inbox) -> Sql {
    sql!(
        "inbox_day    date not null default {function}()",
        function = inbox.object_names().day_function()
    )
}

/// Creates and attaches the first partition of a new inbox.
pub(crate) fn create_day(inbox: &Inbox, day: Day) -> Vec<Sql> {
    let target = Target {
        partition: inbox.object_names().partition(day),
        range: day.into(),
    };
    [
        create(&target, inbox),
        vec![attach_partition(&target, inbox)],
    ]
    .concat()
}

/// Creates a partition as a separate table, with its unique keys. Attaching adds the other indexes.
pub(crate) fn create(Target { partition, range }: &Target, inbox: &Inbox) -> Vec<Sql> {
    let mut replaced = inbox.partitions.iter().filter(|day| day.range == *range);
    let marker = PartitionMarker {
        is_damaged: replaced.any(|day| day.stage == Stage::Gone),
        ..PartitionMarker::default()
    };
    let table = &inbox.parent;
    let use_tablespace = |name| sql!("set local default_tablespace = {name}", name);
    let mut statements = Vec::from_iter(table.tablespace.iter().map(use_tablespace));
    statements.extend([
        // The partition will be dropped as a whole, so vacuuming it after inserts gains nothing. A
        // vacuum that truncates the file would also block inserts.
        sql!(
            "create table {partition} (
  like {inbox} including constraints including generated including storage including compression
) with (autovacuum_vacuum_insert_threshold = -1, vacuum_truncate = false)",
            partition,
            inbox = table.name,
        ),
        sql!(
            "comment on table {partition} is {marker}",
            partition,
            marker = marker.to_comment()
        ),
    ]);
    statements.extend(triggers::create_on_day(inbox, partition));
    // Add the unique key only if the parent lacks it. Otherwise attaching creates it.
    let inherited = inbox.key.find_index(&table.unique_indexes);
    statements.extend(inherited.is_none().then(|| {
        let add_key = key_sql::constraint(&inbox.key);
        sql!("alter table {partition} {add_key}", partition, add_key)
    }));
    if let Some(newest) = table.partitions.iter().max_by_key(|day| day.range()) {
        statements.extend(copy_other_keys(partition, newest, inbox));
        statements.extend(alter::copy_storage_parameters(partition, newest));
    }
    let has_primary_key = table.unique_indexes.iter().any(|index| index.is_primary)
        || inherited.is_none() && !inbox.key.is_nullable();
    let identity = table.identity_of_day(has_primary_key);
    if identity != ReplicaIdentity::Default {
        statements.push(alter::replica_identity(partition, identity));
    }
    statements.extend(
        table
            .has_row_security
            .then(|| alter::row_security(partition, true)),
    );
    statements.extend(grants::restrict(table, vec![partition]));
    statements
}

/// Copies an adopted table's extra unique keys to a new partition, unless the parent has them.
fn copy_other_keys(partition: &QualifiedName, newest: &Relation, inbox: &Inbox) -> Option<Sql> {
    let adopted = inbox
        .key
        .other_indexes(newest)
        .take(inbox.stored.other_keys);
    let own = adopted.filter(|index| index.origin.table != *inbox.name());
    let indexes = Vec::from_iter(own.map(|index| index.name.quoted()));
    if indexes.is_empty() {
        return None;
    }
    Some(sql!(
        sql_file!("partitions/copy_unique_indexes"),
        indexes,
        partition = partition.quoted()
    ))
}

pub(crate) fn within(range: Range, inbox: &Inbox) -> Sql {
    let column = &inbox.parent.range_column;
    let [from, to] = [range.from, range.to].map(|bound| literal(bound, inbox.partition_by));
    let mut within = vec![sql!("{column} is not null", column)];
    if let Bound::At(_) = range.from {
        within.push(sql!("{column} >= {from}", column, from));
    }
    if let Bound::At(_) = range.to {
        within.push(sql!("{column} < {to}", column, to));
    }
    Sql::join(within, " and ")
}

pub(crate) fn attach_partition(Target { partition, range }: &Target, inbox: &Inbox) -> Sql {
    sql!(
        "alter table {inbox} attach partition {partition}\n  for values from ({from}) to ({to})",
        inbox = inbox.name(),
        partition,
        from = literal(range.from, inbox.partition_by),
        to = literal(range.to, inbox.partition_by)
    )
}

fn literal(bound: Bound, partition_by: PartitionBy) -> Sql {
    match (bound, partition_by) {
        (Bound::Min, _) => sql!("minvalue"),
        (Bound::Max, _) => sql!("maxvalue"),
        (Bound::At(instant), PartitionBy::InboxDay) => Day::containing(instant).to_sql(),
        (Bound::At(instant), PartitionBy::MessageId) => first_uuid(instant).to_sql(),
    }
}
