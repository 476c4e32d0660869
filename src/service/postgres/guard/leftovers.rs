//! Drops the filters, the sequence and the functions that an undo or a dropped table has left.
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
        sql_file,
    },
};

const IF_IN_USE: &str = "If the inbox still exists under another name, it needs these objects. \
    Otherwise remove what depends on them, such as the trigger on a detached partition, and \
    repeat the command";

/// A row of `sql/catalog/leftovers.sql`.
#[derive(Deserialize, Serialize)]
pub(crate) struct Leftover {
    /// `table`, `sequence` or `function`.
    pub(crate) kind: String,
    pub(crate) name: String,
    #[serde(skip_serializing)]
    oid: u32,
    #[serde(skip_serializing)]
    owner: Identifier,
}

/// Drops what the guard of the former inbox `name` has left, and returns those objects.
pub(crate) async fn drop_all(session: &mut Session, name: &QualifiedName) -> Result<Vec<Leftover>> {
    let table = [("table", name.to_string())];
    let mut leftovers: Vec<Leftover> = session
        .read_catalog(sql_file!("catalog/leftovers"), &table)
        .await?;
    let Some(owner) = leftovers.first().map(|first| first.owner.clone()) else {
        return Ok(leftovers);
    };
    // If an earlier inbox of this name had another owner, the next call drops its objects.
    leftovers.retain(|object| object.owner == owner);

    let drop = |it: &Leftover| Sql::from_catalog(&format!("drop {} {}", it.kind, it.name));
    let script = Script::transaction(Role::Owner(owner), leftovers.iter().map(drop).collect());
    match session.execute(&script).await {
        Ok(()) => Ok(leftovers),
        Err(error) => Err(name_obstacle(session, &leftovers, error).await),
    }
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
