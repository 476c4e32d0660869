//! The statements that set what a partition does not inherit: row-level security, the replica
//! identity, and storage parameters.

use crate::service::{
    inbox::{Identifier, QualifiedName, Relation, ReplicaIdentity},
    postgres::{Sql, sql},
};

/// Copies the newest partition's storage parameters to a new one, since the parent cannot have any.
/// `None` if there are none to copy.
pub(crate) fn copy_storage_parameters_sql(
    partition: &QualifiedName,
    newest: &Relation,
) -> Option<Sql> {
    let parameters: Vec<Sql> = newest
        .storage_parameters
        .iter()
        .filter_map(|text| storage_parameter_sql(text))
        .collect();
    if parameters.is_empty() {
        return None;
    }
    Some(sql!(
        "alter table {partition} set ({parameters})",
        partition,
        parameters
    ))
}

/// Quotes a parameter as the catalog stores it, such as `toast.autovacuum_enabled=false`.
fn storage_parameter_sql(text: &str) -> Option<Sql> {
    let (name, value) = text.split_once('=')?;
    let name = Sql::join(name.split('.').map(|part| Identifier(part.into())), ".");
    Some(sql!("{name} = {value}", name, value))
}

pub(crate) fn enable_row_security_sql(table: &QualifiedName) -> Sql {
    sql!("alter table {table} enable row level security", table)
}

pub(crate) fn disable_row_security_sql(table: &QualifiedName) -> Sql {
    sql!("alter table {table} disable row level security", table)
}

/// Sets a replica identity. `using index` becomes `default`, because the index is another table's.
pub(crate) fn replica_identity_sql(table: &QualifiedName, identity: ReplicaIdentity) -> Sql {
    let identity = match identity {
        ReplicaIdentity::Full => sql!("full"),
        ReplicaIdentity::Nothing => sql!("nothing"),
        ReplicaIdentity::Default | ReplicaIdentity::Index => sql!("default"),
    };
    sql!(
        "alter table {table} replica identity {identity}",
        table,
        identity
    )
}
