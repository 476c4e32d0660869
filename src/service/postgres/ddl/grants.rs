//! The `grant` and `revoke` statements. `inspect/object_privileges.rs` decides who gets what.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::service::{
    inbox::{Identifier, Parent, QualifiedName, Relation},
    inspect,
    postgres::{Sql, sql, sql_file},
};

/// Revokes all but the owner's privileges on `relations`, then lets the inbox's readers read them.
pub(crate) fn restrict_sql(inbox: &Parent, relations: Vec<&QualifiedName>) -> Vec<Sql> {
    let mut statements = vec![revoke_all_on_relations_sql(&relations)];
    let readers = inbox.readers();
    if readers.is_empty() || relations.is_empty() {
        return statements;
    }

    for schema in other_schemas(inbox, relations.iter().copied()) {
        statements.push(sql!(
            "grant usage on schema {schema} to {readers}",
            schema,
            readers
        ));
    }
    statements.push(sql!(
        "grant select on {relations} to {readers}",
        relations,
        readers
    ));
    statements
}

/// The schemas of these relations, except those whose privileges are the operator's: that of the
/// inbox, and any to which somebody has moved a partition.
fn other_schemas<'a>(
    inbox: &Parent,
    relations: impl Iterator<Item = &'a QualifiedName>,
) -> BTreeSet<Identifier> {
    let renamed = inspect::renamed_partitions(inbox);
    relations
        .filter(|name| name.schema != inbox.name.schema && !renamed.contains(name))
        .map(|name| Identifier(name.schema.clone()))
        .collect()
}

/// Revokes all privileges of these roles on the relations, and leaves those of other roles alone.
pub(crate) fn revoke_from_sql(relations: &[&Relation], roles: &BTreeSet<&Identifier>) -> Vec<Sql> {
    let names: Vec<_> = relations.iter().map(|relation| &relation.name).collect();
    let revoke = |role| sql!("revoke all on {names} from {role} cascade", names, role);
    roles.iter().map(revoke).collect()
}

/// Revokes the `usage` that [`restrict_sql`] has granted to former readers, unless they need it.
pub(crate) fn close_schemas_sql(inbox: &Parent, roles: &BTreeSet<&Identifier>) -> Vec<Sql> {
    let mut statements = Vec::new();
    for schema in other_schemas(inbox, inbox.our_relations().map(|it| &it.name)) {
        for role in roles {
            statements.push(sql!(
                sql_file!("privileges/close_schema"),
                schema,
                role,
                schema_name = schema.as_literal(),
                role_name = role.as_literal(),
            ));
        }
    }
    statements
}

/// Takes the control schema away from former readers of this inbox that read no other inbox.
pub(crate) fn close_control_schema_sql(inbox: Uuid, roles: &BTreeSet<&Identifier>) -> Vec<Sql> {
    let close = |role: &&Identifier| {
        sql!(
            sql_file!("privileges/close_control_schema"),
            role,
            role_name = role.as_literal(),
            inbox,
        )
    };
    roles.iter().map(close).collect()
}

pub(crate) fn revoke_all_on_relations_sql(relations: &[&QualifiedName]) -> Sql {
    let names: Vec<String> = relations.iter().map(|name| name.quoted()).collect();
    revoke_all_sql(Objects {
        relations: Some(sql!("array[{names}]", names)),
        ..Objects::default()
    })
}

/// Revokes default grants on the control tables created in this transaction, but not on older ones.
pub(crate) fn revoke_all_on_new_control_tables_sql() -> Sql {
    let new = sql!(
        "array(select oid from pg_class
          where relnamespace = 'inboxd'::regnamespace and xmin = pg_current_xact_id()::xid)"
    );
    revoke_all_sql(Objects {
        relations: Some(new),
        ..Objects::default()
    })
}

/// Lets only the owner execute a function without arguments. Otherwise another role could use our
/// `security definer` function in a trigger on its own table.
pub(crate) fn revoke_all_on_function_sql(function: &QualifiedName) -> Sql {
    revoke_all_on_signature_sql(format!("{}()", function.quoted()))
}

/// Like [`revoke_all_on_function_sql`], for a function with arguments, such as `name(regclass)`.
pub(crate) fn revoke_all_on_signature_sql(signature: String) -> Sql {
    revoke_all_sql(Objects {
        function: Some(signature),
        ..Objects::default()
    })
}

pub(crate) fn revoke_all_on_schema_sql(schema: &Identifier) -> Sql {
    revoke_all_sql(Objects {
        schema: Some(schema.as_literal().to_owned()),
        ..Objects::default()
    })
}

/// The inputs of `sql/privileges/revoke_all.sql`.
#[derive(Default)]
struct Objects {
    relations: Option<Sql>,
    function: Option<String>,
    schema: Option<String>,
}

/// Returns the statement that revokes the privileges of all roles but the owner on these objects.
fn revoke_all_sql(objects: Objects) -> Sql {
    sql!(
        sql_file!("privileges/revoke_all"),
        relations = objects.relations,
        function = objects.function,
        schema = objects.schema,
    )
}

pub(crate) fn grant_to_consumer_sql(inbox: &QualifiedName, role: &Identifier) -> Sql {
    sql!(
        sql_file!("privileges/grant_to_consumer"),
        inbox,
        role,
        inbox_name = inbox.quoted(),
        role_name = role.as_literal(),
        schema = Identifier(inbox.schema.clone()),
        schema_name = inbox.schema,
    )
}
