//! Upgrades an inbox of version 0.2, which is adopted like any partitioned table.

use uuid::Uuid;

use crate::{
    inbox::PartitionMarker,
    inspect::{Inbox, Table},
    postgres::{Sql, sql},
};

/// Removes the old guard's objects, and the row that it needed in each day.
pub(super) fn remove_old_guard(table: &Table, inbox: &Inbox) -> Vec<Sql> {
    let (Some(objects), Some(guard)) = (&table.objects, table.guard_function()) else {
        return Vec::new();
    };
    let mut statements = vec![sql!(
        "delete from {table} where ({key}) = {own}",
        table = table.name,
        key = inbox.key.names(),
        own = Uuid::max()
    )];
    if guard.owner == table.owner.name {
        statements.push(sql!(
            "drop function if exists {guard}(),
  {search}(uuid, timestamptz, oid, bytea, timestamptz);
drop sequence if exists {sequence}",
            guard = objects.names.guard(),
            search = objects.names.prefix.with_suffix("search"),
            sequence = objects.names.sequence(),
        ));
    }
    let filters = table.filters();
    statements
        .extend(filters.map(|filter| sql!("drop table if exists {filter}", filter = filter.name)));
    statements
}

/// The marker of the adopted table, with the holds of all its days.
pub(super) fn marker(table: &Table) -> PartitionMarker {
    let markers = table
        .partitions
        .iter()
        .filter_map(|day| PartitionMarker::parse(day.comment.as_ref()?));
    PartitionMarker {
        holds: markers.flat_map(|marker| marker.holds).collect(),
        is_damaged: false,
    }
}
