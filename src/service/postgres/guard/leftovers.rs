//! Drops the filters, the sequence and the functions that an undo or a dropped table has left.
//! Its saved rows stay, as ordinary tables.
//!
//! PostgreSQL records no dependency on the filter or the sequence. So everything is dropped in one
//! transaction without `cascade`, which fails if a table still uses one of the functions.

use serde::{Deserialize, Serialize};

use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, QualifiedName},
    postgres::{
        Role, Script, Session, Sql,
        catalog::blockers::{self, Awaited},
        ddl::saved_rows,
        sql_file,
    },
};

const IF_IN_USE: &str = "If the inbox still exists under another name, it needs these objects. \
    Otherwise remove what depends on them, such as the trigger on a detached partition, and \
    repeat the command";

/// A row of `sql/catalog/leftovers.sql`.
#[derive(Deserialize, Serialize)]
pub(crate) struct Leftover {
    /// `table`, `sequence`, `function` or `schema`.
    pub(crate) kind: String,
    pub(crate) name: String,
    #[serde(skip_serializing)]
    oid: u32,
    #[serde(skip_serializing)]
    owner: Identifier,
    /// The object's name, if it is a table of saved rows.
    #[serde(skip_serializing)]
    saved_rows: Option<QualifiedName>,
}

/// The result of [`drop_all`].
#[derive(Default)]
pub(crate) struct CleanUp {
    pub(crate) dropped: Vec<Leftover>,
    pub(crate) saved_rows: Vec<QualifiedName>,
}

/// Drops what the former inbox `name` has left, except its saved rows.
pub(crate) async fn drop_all(session: &mut Session, name: &QualifiedName) -> Result<CleanUp> {
    let table = [("table", name.to_string())];
    let mut leftovers: Vec<Leftover> = session
        .read_catalog(sql_file!("catalog/leftovers"), &table)
        .await?;
    let Some(owner) = leftovers.first().map(|first| first.owner.clone()) else {
        return Ok(CleanUp::default());
    };
    // If an earlier inbox of this name had another owner, the next call drops its objects.
    leftovers.retain(|object| object.owner == owner);

    let statements = leftovers.iter().flat_map(|it| match &it.saved_rows {
        Some(table) => saved_rows::give_up_sql(table),
        None => vec![Sql::from_catalog(&format!("drop {} {}", it.kind, it.name))],
    });
    let script = Script::transaction(Role::Owner(owner), statements.collect());
    if let Err(error) = session.execute(&script).await {
        return Err(name_obstacle(session, &leftovers, error).await);
    }

    let kept = leftovers.extract_if(.., |it| it.saved_rows.is_some());
    Ok(CleanUp {
        saved_rows: kept.filter_map(|it| it.saved_rows).collect(),
        dropped: leftovers,
    })
}

async fn name_obstacle(session: &mut Session, objects: &[Leftover], error: Error) -> Error {
    if error.has_dependent_objects() {
        // PostgreSQL's own hint suggests `cascade`.
        return error.with_hint(IF_IN_USE);
    }
    if error.kind != ErrorKind::Busy {
        return error;
    }
    let oids: Vec<u32> = objects.iter().map(|object| object.oid).collect();
    let holders = blockers::find(session, Awaited::LocksOn(&oids)).await;
    let error = error.with_hint("Repeat the command later");
    blockers::name(&holders.unwrap_or_default(), error)
}
