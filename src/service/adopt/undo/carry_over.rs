//! The statements that turn the inbox's only partition into the ordinary table. Nothing here is
//! trusted: the transaction compares its result with [`Expected`] before it commits.

use serde::Deserialize;

use super::{
    description::{Kind, Part},
    expected::Expected,
    keys,
};
use crate::service::{
    adopt::{
        facts::{Definitions, catalog_sql},
        switch::{IN_TRANSIT, move_sequences_sql, rename_table_sql},
    },
    error::Result,
    inbox::{Identifier, Parent, QualifiedName, Relation},
    postgres::{
        Session, Sql,
        ddl::{grants, triggers},
        sql, sql_file,
    },
};

/// The result of `sql/catalog/give_back.sql`.
#[derive(Deserialize)]
struct Preparation {
    index_names: Vec<IndexName>,
    statements: Vec<String>,
}

/// An index of the partition, and its name in the ordinary table.
#[derive(Deserialize)]
struct IndexName {
    from: QualifiedName,
    to: Identifier,
}

/// Reads the inbox, and returns all statements that run under its exclusive lock.
pub(super) async fn plan_locked_statements(
    session: &mut Session,
    parent: &Parent,
    partition: &Relation,
    expected: &Expected,
) -> Result<Vec<Sql>> {
    let table = &parent.name;
    let definitions = Definitions::read(session, parent).await?;
    let preparation: Preparation = session
        .describe(sql_file!("catalog/give_back"), parent)
        .await?;

    let mut index_names = preparation.index_names;
    for key in keys::plan_renames(&expected.table, &expected.partition) {
        index_names.push(IndexName {
            from: partition.name.sibling(key.from),
            to: Identifier(key.to),
        });
    }

    // These run last, and the server may refuse any of them. All other statements must succeed.
    let mut skippable = Vec::new();
    let mut statements = vec![
        detach_only_partition_sql(parent, partition),
        triggers::drop_change_trigger_sql(&partition.name),
    ];
    // The partition's indexes move to the inbox's schema with it. Their final names are taken there
    // until the parent is dropped, so each gets a temporary name first.
    for (number, index) in index_names.iter().enumerate() {
        let in_transit = format!("{IN_TRANSIT}_{}_{number}", partition.oid);
        statements.push(rename_index_sql(
            &index.from,
            &Identifier(in_transit.clone()),
        ));
        skippable.push(rename_index_sql(&table.sibling(in_transit), &index.to));
    }
    statements.extend(replace_parent_sql(table, &partition.name));

    skippable.extend(catalog_sql(&preparation.statements));
    skippable.extend(catalog_sql(&definitions.properties));
    skippable.extend(replace_storage_parameters_sql(table, expected));
    skippable.extend(set_recorded_parts_sql(table, expected));
    statements.extend(skippable.iter().map(skip_if_refused_sql));
    Ok(statements)
}

/// Detaches the partition, and fails if the inbox has another one. The parent is dropped
/// next, and would take that partition with it.
fn detach_only_partition_sql(parent: &Parent, partition: &Relation) -> Sql {
    sql!(
        "alter table {table} detach partition {partition};
if exists (select from pg_inherits where inhparent = {oid}) then
  raise 'another session has attached a partition';
end if",
        table = parent.name,
        partition = partition.name,
        oid = parent.oid,
    )
}

fn rename_index_sql(index: &QualifiedName, name: &Identifier) -> Sql {
    sql!("alter index {index} rename to {name}", index, name)
}

/// Drops the parent, and gives its name and its sequences to the partition. The partition loses its
/// grants and the column `inbox_day`.
fn replace_parent_sql(table: &QualifiedName, partition: &QualifiedName) -> Vec<Sql> {
    let in_transit = table.sibling(IN_TRANSIT);
    vec![
        rename_table_sql(partition, &in_transit),
        move_sequences_sql(table, &in_transit),
        sql!("drop table {table}", table),
        rename_table_sql(&in_transit, table),
        grants::revoke_all_on_relations_sql(&[table]),
        sql!("alter table {table} drop inbox_day", table),
    ]
}

/// Resets the partition's storage parameters and sets the expected ones. Empty if neither has any.
fn replace_storage_parameters_sql(table: &QualifiedName, expected: &Expected) -> Vec<Sql> {
    // A name such as `toast.autovacuum_enabled` is quoted part by part.
    let parameter =
        |name: &str| Sql::join(name.split('.').map(|part| Identifier(part.into())), ".");
    let mut changes = Vec::new();
    for (name, _) in expected.partition.storage_parameters() {
        changes.push(sql!("reset ({name})", name = parameter(name)));
    }
    for (name, value) in expected.table.storage_parameters() {
        changes.push(sql!(
            "set ({name} = {value})",
            name = parameter(name),
            value
        ));
    }

    if changes.is_empty() {
        return Vec::new();
    }
    vec![sql!("alter table {table} {changes}", table, changes)]
}

/// Sets the parts that only an ordinary table can have, and that need no new index. It first resets
/// the partition's `cluster on` and replica identity, because their defaults have no part.
fn set_recorded_parts_sql(table: &QualifiedName, expected: &Expected) -> Vec<Sql> {
    let mut statements = vec![sql!(
        "alter table {table} set without cluster, replica identity default",
        table
    )];
    let parts = expected.table.parts();
    statements.extend(parts.filter_map(|part| set_recorded_part_sql(table, part)));
    statements
}

/// The statement that gives the table one part. `None` for a kind that is not set here.
fn set_recorded_part_sql(table: &QualifiedName, part: &Part) -> Option<Sql> {
    let name = Identifier(part.name.clone());
    let index = table.sibling(&part.name);
    let text = &part.definition;
    let statement = match part.kind {
        Kind::ReplicaIdentity => {
            let identity = Sql::from_catalog(text);
            sql!(
                "alter table {table} replica identity {identity}",
                table,
                identity
            )
        }
        Kind::IdentityIndex => {
            sql!(
                "alter table {table} replica identity using index {name}",
                table,
                name
            )
        }
        Kind::Cluster => sql!("alter table {table} cluster on {name}", table, name),
        Kind::KeyComment => {
            sql!(
                "comment on constraint {name} on {table} is {text}",
                name,
                table,
                text
            )
        }
        Kind::KeyIndexComment => sql!("comment on index {index} is {text}", index, text),
        Kind::KeyStatistics => {
            let changes = Sql::from_catalog(text);
            sql!("alter index {index} {changes}", index, changes)
        }
        Kind::RevokedPrivilege => {
            let privilege = Sql::from_catalog(&part.name);
            sql!(
                "revoke {privilege} on {table} from current_user",
                privilege,
                table
            )
        }
        // The comparison reports a part that neither this nor a query of the catalog sets.
        _ => return None,
    };
    Some(statement)
}

/// Wraps a statement so that it is skipped if its object is gone or its name is taken. The
/// comparison can then list all differences at once, and the operator can accept them.
fn skip_if_refused_sql(statement: &Sql) -> Sql {
    sql!(
        "begin execute {statement};
exception when syntax_error_or_access_rule_violation or invalid_schema_name then
  raise warning 'skipped %: %', {statement}, sqlerrm;
end",
        statement = statement.to_string()
    )
}
