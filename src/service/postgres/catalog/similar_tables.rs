//! Finds the table that a name would mean if it had been written in double quotes.

use crate::service::{
    error::Result,
    inbox::QualifiedName,
    postgres::{Role, Session, sql},
};

/// Finds a table whose name differs only in case, or is the whole of `schema.table`. `None` if a
/// table has exactly this name.
pub(crate) async fn similar_table(
    session: &mut Session,
    name: &QualifiedName,
) -> Result<Option<QualifiedName>> {
    let query = sql!(
        "select array(
           select format('%I.%I', nspname, relname)
           from pg_class join pg_namespace on pg_namespace.oid = relnamespace
           where relkind in ('r', 'p')
             and lower({name}) in (lower(nspname || '.' || relname), lower(relname))
         )",
        name = format!("{}.{}", name.schema, name.name),
    );
    let tables: Vec<QualifiedName> = session.fetch_value(&Role::Login, query).await?;
    Ok(tables.first().filter(|_| !tables.contains(name)).cloned())
}
