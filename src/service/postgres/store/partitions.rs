//! `inboxd.partitions`: the partitions that runs have seen, and how long each has been expired.

use std::time::Duration;

use serde::Deserialize;
use uuid::Uuid;

use crate::service::{
    inbox::{Expiry, Inbox, Partition, PartitionRow, QualifiedName, Stage, Stuck},
    inspect::TAKEN_DAYS,
    plan::{Conditions, expiry_after_run},
    postgres::{Sql, sql},
};

#[derive(Deserialize)]
pub(super) struct Row {
    pub(super) inbox: Uuid,
    #[serde(flatten)]
    pub(super) partition: PartitionRow,
}

pub(super) fn select_sql() -> Sql {
    sql!("select inbox, name, table_oid, range, expiry, is_removing from inboxd.partitions")
}

/// Records an inbox's partitions. A partition that has vanished keeps its row, to be reported.
pub(crate) fn save_sql(inbox: &Inbox, conditions: Conditions, since_last_run: Duration) -> Sql {
    // `names` includes the vanished partitions, so their rows are not deleted. `rows` leaves them
    // out, so their rows are not overwritten either.
    let names: Vec<String> = inbox
        .partitions
        .iter()
        .map(|partition| partition.name.to_string())
        .collect();
    let rows: Vec<PartitionRow> = inbox
        .partitions
        .iter()
        .filter(|partition| !has_vanished(inbox, &partition.name))
        .map(|partition| PartitionRow {
            name: partition.name.clone(),
            table_oid: partition.oid,
            range: partition.range,
            expiry: expiry_after_run(partition, inbox.removal_rules(), conditions, since_last_run),
            is_removing: partition.is_removing(),
        })
        .collect();
    replace_rows_sql(inbox.stored.id, names, &rows)
}

/// Records the present days that other tables have taken from inboxes.
pub(crate) fn save_taken_days_sql(rows: &[PartitionRow]) -> Sql {
    let names = rows.iter().map(|row| row.name.to_string()).collect();
    replace_rows_sql(TAKEN_DAYS, names, rows)
}

/// Stores `rows` for an inbox, and deletes its rows that are not among `names`.
fn replace_rows_sql(id: Uuid, names: Vec<String>, rows: &[PartitionRow]) -> Sql {
    sql!(
        "delete from inboxd.partitions where inbox = {id} and name <> all (array[{names}]::text[]);
         insert into inboxd.partitions as old (inbox, name, table_oid, range, expiry, is_removing)
         select {id}, name, table_oid, range, expiry, is_removing
         from json_populate_recordset(null::inboxd.partitions, {rows})
         on conflict (inbox, name) do update set (table_oid, range, expiry, is_removing) =
           (excluded.table_oid, excluded.range, excluded.expiry, excluded.is_removing)
         where old is distinct from excluded",
        id,
        names,
        rows = Sql::json(&rows),
    )
}

/// Records the losses for which there was no row, because the schema `inboxd` was lost too.
pub(crate) fn save_unrecorded_losses_sql(inbox: &Inbox) -> impl Iterator<Item = Sql> {
    let losses = inbox.partitions.iter().filter(|lost| lost.is_unrecorded());
    losses.map(|lost| save_loss_sql(inbox, lost))
}

/// Records a loss that is reported until it expires or is acknowledged.
pub(crate) fn save_loss_sql(inbox: &Inbox, lost: &Partition) -> Sql {
    sql!(
        "insert into inboxd.partitions (inbox, name, table_oid, range, is_removing)
         values ({id}, {name}, 0, {range}, false) on conflict do nothing",
        id = inbox.stored.id,
        name = lost.name.to_string(),
        range = Sql::json(&lost.range),
    )
}

/// Whether a partition of this name has vanished, even if another table has the name now.
fn has_vanished(inbox: &Inbox, name: &QualifiedName) -> bool {
    inbox
        .partitions
        .iter()
        .any(|partition| partition.name == *name && partition.stage == Stage::Gone)
}

/// Records that inboxd is removing a partition, so a later run may drop it once it is detached.
pub(crate) fn begin_removal_sql(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "update inboxd.partitions set is_removing = true\nwhere {row}",
        row = row_condition_sql(inbox, partition)
    )
}

/// Replaces what runs have recorded about a partition's expiry.
pub(crate) fn set_expiry_sql(
    inbox: &Inbox,
    partition: &QualifiedName,
    expiry: Option<Expiry>,
) -> Sql {
    sql!(
        "update inboxd.partitions set expiry = {expiry} where {row}",
        expiry = expiry.as_ref().map(Sql::json),
        row = row_condition_sql(inbox, partition)
    )
}

/// Replaces only this part of the expiry, because a hold may have changed the rest meanwhile.
pub(crate) fn set_stuck_sql(inbox: &Inbox, partition: &QualifiedName, stuck: Option<Stuck>) -> Sql {
    sql!(
        "update inboxd.partitions set expiry = expiry || jsonb_build_object('stuck', {stuck}::jsonb)
         where {row}",
        stuck = Sql::json(&stuck),
        row = row_condition_sql(inbox, partition)
    )
}

pub(crate) fn delete_sql(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "delete from inboxd.partitions where {row}",
        row = row_condition_sql(inbox, partition)
    )
}

/// Deletes a lost partition's row. It also matches by oid, in case the table was renamed. The oid 0
/// is that of all tables that are gone.
pub(crate) fn delete_lost_sql(inbox: &Inbox, partition: &Partition) -> Sql {
    sql!(
        "delete from inboxd.partitions
         where inbox = {id} and (name = {name} or table_oid = nullif({oid}, 0))",
        id = inbox.stored.id,
        name = partition.name.to_string(),
        oid = partition.oid,
    )
}

/// The condition that selects a partition's row.
fn row_condition_sql(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "inbox = {id} and name = {name}",
        id = inbox.stored.id,
        name = partition.to_string()
    )
}
