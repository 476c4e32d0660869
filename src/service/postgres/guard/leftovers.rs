//! Drops the filters, the sequence and the functions that an undo or a dropped table has left.
//!
//! PostgreSQL records no dependency on the filter or the sequence. All objects are therefore dropped
//! in one transaction without `cascade`, which fails if a table still uses one of the functions.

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
    Otherwise remove what depends on them, such as the trigger on a detached partition";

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
    let leftovers: Vec<Leftover> = session
        .read_catalog(sql_file!("catalog/leftovers"), &table)
        .await?;

    // There are several owners only if several inboxes have had this name.
    for objects in leftovers.chunk_by(|a, b| a.owner == b.owner) {
        let drop = |it: &Leftover| Sql::from_catalog(&format!("drop {} {}", it.kind, it.name));
        let role = Role::Owner(objects[0].owner.clone());
        let script = Script::transaction(role, objects.iter().map(drop).collect());
        if let Err(error) = session.execute(&script).await {
            return Err(name_obstacle(session, objects, error).await);
        }
    }
    Ok(leftovers)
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
    blockers::name(&holders.unwrap_or_default(), error)
}
