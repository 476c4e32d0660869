//! The statements that grant and revoke. `inbox/privileges.rs` has the rule.

use super::{Sql, sql, sql_file};
use crate::inbox::{Identifier, QualifiedName, Table};

/// Leaves these objects of an inbox to its owner, and lets its readers read the relations.
///
/// With the right to execute the guard, any role could run it as its owner on a table of its own.
pub(crate) fn restrict(
    inbox: &Table,
    relations: Vec<&QualifiedName>,
    functions: Vec<&QualifiedName>,
) -> Vec<Sql> {
    let mut statements = vec![sql!(
        sql_file!("templates/revoke_all"),
        relations = Vec::from_iter(relations.iter().map(|name| name.quoted())),
        functions = Vec::from_iter(functions.iter().map(|name| name.quoted() + "()")),
    )];
    let readers = inbox.readers();
    if !readers.is_empty() && !relations.is_empty() {
        statements.push(sql!(
            "grant select on {relations} to {readers}",
            relations,
            readers
        ));
    }
    statements
}

/// Lets a role of `consumer_roles` insert and read.
pub(crate) fn grant_to_consumer(inbox: &QualifiedName, role: &Identifier) -> Sql {
    // The inbox's owner may not own the schema, so that grant is only tried if it is needed.
    sql!(
        "do $body$ begin
  grant insert, select on {inbox} to {role};
  if not has_schema_privilege({role_name}, {schema_name}, 'usage') then
    grant usage on schema {schema} to {role};
  end if;
end $body$",
        inbox,
        role,
        role_name = role.0,
        schema = Identifier(inbox.schema.clone()),
        schema_name = inbox.schema,
    )
}
