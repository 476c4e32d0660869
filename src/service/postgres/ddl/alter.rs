//! The statements that set what a partition does not inherit: row-level security, the replica
//! identity, and storage parameters.

use crate::service::{
    inbox::{Identifier, QualifiedName},
    inspect::{Relation, ReplicaIdentity},
    postgres::{Sql, sql},
};

/// Copies the newest partition's storage parameters to a new one, since the parent cannot have any.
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

pub(crate) fn row_security(table: &QualifiedName, is_enabled: bool) -> Sql {
    let verb = Sql::fixed(if is_enabled { "enable" } else { "disable" });
    sql!("alter table {table} {verb} row level security", table, verb)
}

/// Sets a replica identity. `using index` becomes `default`, because the index is another table's.
pub(crate) fn replica_identity(table: &QualifiedName, identity: ReplicaIdentity) -> Sql {
    let identity = Sql::fixed(match identity {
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
