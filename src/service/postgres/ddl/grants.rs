//! The `grant` and `revoke` statements. `inspect/privileges.rs` decides which role gets what.

use std::collections::BTreeSet;

use crate::service::{
    inbox::{Identifier, QualifiedName},
    inspect::Parent,
    postgres::{Sql, sql, sql_file},
};

/// Revokes all but the owner's privileges on `relations`, then lets the inbox's readers read them.
pub(crate) fn restrict(inbox: &Parent, relations: Vec<&QualifiedName>) -> Vec<Sql> {
    let mut statements = vec![revoke_all_on_relations(&relations)];
    let readers = inbox.readers();
    if !readers.is_empty() && !relations.is_empty() {
        let schemas = relations
            .iter()
            .map(|name| &name.schema)
            .filter(|schema| **schema != inbox.name.schema);
        for schema in BTreeSet::from_iter(schemas) {
            statements.push(sql!(
                "grant usage on schema {schema} to {readers}",
                schema = Identifier(schema.clone()),
                readers
            ));
        }
        statements.push(sql!(
            "grant select on {relations} to {readers}",
            relations,
            readers
        ));
    }
    statements
}

pub(crate) fn revoke_all_on_relations(relations: &[&QualifiedName]) -> Sql {
    let names = Vec::from_iter(relations.iter().map(|name| name.quoted()));
    revoke_all(Some(sql!("array[{names}]", names)), None, None)
}

/// Revokes default grants on the control tables created in this transaction, but not on older ones.
pub(crate) fn revoke_all_on_new_control_tables() -> Sql {
    let new = sql!(
        "array(select oid from pg_class
          where relnamespace = 'inboxd'::regnamespace and xmin = pg_current_xact_id()::xid)"
    );
    revoke_all(Some(new), None, None)
}

/// Otherwise another role could use our `security definer` function in a trigger on its own table.
pub(crate) fn revoke_all_on_function(function: &QualifiedName, arguments: &str) -> Sql {
    revoke_all(
        None,
        Some(format!("{}({arguments})", function.quoted())),
        None,
    )
}

pub(crate) fn revoke_all_on_schema(schema: &Identifier) -> Sql {
    revoke_all(None, None, Some(&schema.0))
}

fn revoke_all(relations: Option<Sql>, function: Option<String>, schema: Option<&str>) -> Sql {
    sql!(
        sql_file!("privileges/revoke_all"),
        relations,
        function,
        schema
    )
}

pub(crate) fn grant_to_consumer(inbox: &QualifiedName, role: &Identifier) -> Sql {
    // Grant only what is missing. The inbox's owner may lack the right to grant on the schema, and
    // any DDL, even a redundant grant, breaks a managed blue/green deployment.
    sql!(
        "do $body$ declare used regclass; begin
  for used in
    select distinct seqrelid from pg_attrdef
    join pg_depend on classid = 'pg_attrdef'::regclass and objid = pg_attrdef.oid
    join pg_sequence on refclassid = 'pg_class'::regclass and seqrelid = refobjid
    where adrelid = {inbox_name}::regclass
  loop
    if not has_sequence_privilege({role_name}, used, 'usage, update') then
      execute format('grant usage on sequence %s to %I', used, {role_name});
    end if;
  end loop;
  if not has_table_privilege({role_name}, {inbox_name}, 'insert')
     or not has_table_privilege({role_name}, {inbox_name}, 'select')
  then
    grant insert, select on {inbox} to {role};
  end if;
  if not has_schema_privilege({role_name}, {schema_name}, 'usage') then
    grant usage on schema {schema} to {role};
  end if;
end $body$",
        inbox,
        role,
        inbox_name = inbox.quoted(),
        role_name = role.0,
        schema = Identifier(inbox.schema.clone()),
        schema_name = inbox.schema,
    )
}
