//! The statements that set what a partition does not inherit: row-level security, the replica
//! identity, and storage parameters. `inbox/descendants.rs` decides which are needed.

use super::lock_limits;
use crate::{
    inbox::{Identifier, QualifiedName},
    inspect::{Parent, Relation, ReplicaIdentity},
    postgres::{Sql, sql},
};

/// A partitioned table has no storage parameters, so a new day takes those of the newest one.
pub(crate) fn copy_storage_parameters(partition: &QualifiedName, newest: &Relation) -> Option<Sql> {
    let parameters = newest.storage_parameters.iter().filter_map(|text| {
        let (name, value) = text.split_once('=')?;
        let name = Sql::join(name.split('.').map(|part| Identifier(part.into())), ".");
        Some(sql!("{name} = {value}", name, value))
    });
    let parameters = Vec::from_iter(parameters);
    (!parameters.is_empty()).then(|| {
        sql!(
            "alter table {partition} set ({parameters})",
            partition,
            parameters
        )
    })
}

/// Gives one table the row-level security and the replica identity that it needs. No row is read.
pub(crate) fn adjust(name: &QualifiedName, inbox: &Parent) -> Vec<Sql> {
    let mut statements = vec![lock_limits::yield_to_dump(name, &inbox.name)];
    statements.extend(lock_limits::lock_briefly(name, "access exclusive"));
    for change in inbox.adjustments().iter().filter(|one| one.table == *name) {
        statements.extend(change.row_security.map(|is_on| row_security(name, is_on)));
        statements.extend(change.replica_identity.map(|to| replica_identity(name, to)));
    }
    statements
}

pub(crate) fn row_security(table: &QualifiedName, is_enabled: bool) -> Sql {
    let verb = sql!(if is_enabled { "enable" } else { "disable" });
    sql!("alter table {table} {verb} row level security", table, verb)
}

/// The identity `using index` becomes the default, because the index belongs to another table.
pub(crate) fn replica_identity(table: &QualifiedName, identity: ReplicaIdentity) -> Sql {
    let identity = sql!(match identity {
        ReplicaIdentity::Full => "full",
        ReplicaIdentity::Nothing => "nothing",
        ReplicaIdentity::Default | ReplicaIdentity::Index => "default",
    });
    sql!(
        "alter table {table} replica identity {identity}",
        table,
        identity
    )
}
