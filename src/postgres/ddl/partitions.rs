//! The statements that create, attach, detach and drop partitions.
//!
//! Inserts queue behind an exclusive lock on the inbox, such as that of `create table … partition
//! of`. Only a plain detach and [`lock_briefly`] wait for one, for up to 80 ms.

use super::{alter, grants, triggers};
use crate::{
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

/// The first day of a new inbox.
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

/// A table like the inbox, with its unique keys. The attach adds the other indexes.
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
        // The table is dropped whole. A vacuum after inserts gains nothing, and one that truncates
        // the file makes inserts wait.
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
    // If the parent has the key, the attach adds it.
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

/// Gives a new day the further unique keys of an adopted table, except those of the parent.
fn copy_other_keys(partition: &QualifiedName, newest: &Relation, inbox: &Inbox) -> Option<Sql> {
    let adopted = inbox
        .key
        .other_indexes(newest)
        .take(inbox.stored.other_keys);
    let own = adopted.filter(|index| index.origin.table != *inbox.name());
    let indexes = Vec::from_iter(own.map(|index| index.name.quoted()));
    let template = sql_file!("partitions/copy_unique_indexes");
    (!indexes.is_empty()).then(|| sql!(template, indexes, partition = partition.quoted()))
}

/// The condition for the rows of a range.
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
