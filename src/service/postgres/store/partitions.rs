//! `inboxd.partitions`: the partitions that runs have seen, and how long each has been expired.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use serde::Deserialize;
use uuid::Uuid;

use crate::service::{
    error::Result,
    inbox::{Partition, PartitionRow, QualifiedName, Stage},
    inspect::Inbox,
    plan::expiry,
    postgres::{Sql, Store, sql},
};

#[derive(Deserialize)]
struct Row {
    inbox: Uuid,
    #[serde(flatten)]
    partition: PartitionRow,
}

impl Store<'_> {
    pub(crate) async fn partitions(&mut self) -> Result<HashMap<Uuid, Vec<PartitionRow>>> {
        let query = sql!(
            "select inbox, name, table_oid, range, expiry, is_removing from inboxd.partitions"
        );
        let mut by_inbox = HashMap::<_, Vec<_>>::new();
        for Row { inbox, partition } in self.read(query).await? {
            by_inbox.entry(inbox).or_default().push(partition);
        }
        Ok(by_inbox)
    }
}

/// Records an inbox's partitions. A partition that has vanished keeps its row, to be reported.
pub(crate) fn save(inbox: &Inbox, now: DateTime<Utc>) -> Sql {
    let seen = |partition: &Partition| PartitionRow {
        name: partition.name.clone(),
        table_oid: partition.oid,
        range: partition.range,
        expiry: expiry(partition, inbox.policy(), now),
        is_removing: partition.is_removing(),
    };
    let days = || inbox.partitions.iter();
    let is_gone =
        |name: &QualifiedName| days().any(|day| day.name == *name && day.stage == Stage::Gone);
    let rows = Vec::from_iter(days().filter(|day| !is_gone(&day.name)).map(seen));
    sql!(
        "delete from inboxd.partitions where inbox = {id} and name <> all (array[{names}]::text[]);
         insert into inboxd.partitions as old (inbox, name, table_oid, range, expiry, is_removing)
         select {id}, name, table_oid, range, expiry, is_removing
         from json_populate_recordset(null::inboxd.partitions, {rows})
         on conflict (inbox, name) do update set (table_oid, range, expiry, is_removing) =
           (excluded.table_oid, excluded.range, excluded.expiry, excluded.is_removing)
         where old is distinct from excluded",
        id = inbox.stored.id,
        names = Vec::from_iter(days().map(|day| day.name.to_string())),
        rows = Sql::json(&rows),
    )
}

/// Records that inboxd is removing a partition, so a later run may drop it once it is detached.
pub(crate) fn begin_removal(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "update inboxd.partitions set is_removing = true\nwhere {row}",
        row = row(inbox, partition)
    )
}

pub(crate) fn restart_removal_delay(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "update inboxd.partitions set expiry = null where {row}",
        row = row(inbox, partition)
    )
}

pub(crate) fn delete(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "delete from inboxd.partitions where {row}",
        row = row(inbox, partition)
    )
}

/// Deletes a lost partition's row. It also matches by oid, in case the table was renamed.
pub(crate) fn delete_lost(inbox: &Inbox, day: &Partition) -> Sql {
    sql!(
        "delete from inboxd.partitions where inbox = {id} and (name = {name} or table_oid = {oid})",
        id = inbox.stored.id,
        name = day.name.to_string(),
        oid = day.oid,
    )
}

fn row(inbox: &Inbox, partition: &QualifiedName) -> Sql {
    sql!(
        "inbox = {id} and name = {name}",
        id = inbox.stored.id,
        name = partition.to_string()
    )
}
