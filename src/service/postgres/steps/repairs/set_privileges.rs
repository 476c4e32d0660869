//! Step: copies the inbox's read privileges to its partitions and filter tables, and revokes all
//! other privileges on inboxd's objects, except the owner's. It blocks no insert.
//!
//! During a pause it only revokes the privileges of former readers, and grants nothing.

use crate::service::{
    error::Result,
    inbox::{Inbox, Parent, Relation},
    inspect,
    postgres::{
        History, Part, Properties, Session, Sql, Store, WaitsFor,
        ddl::{grants, lock_limits},
        sql,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 1,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let parent = &inbox.parent;
    let relations = inspect::relations_with_wrong_privileges(parent);
    let former_readers = inspect::former_readers(parent);

    // This comes first, because only the grants on the partitions show who was a reader.
    let mut store = Store::open(session).await?;
    if store.owner().is_some() && !former_readers.is_empty() {
        let close = grants::close_control_schema_sql(inbox.stored.id, &former_readers);
        store.write(close).await?;
    }

    let mut statements = match store.pause().await? {
        Some(_) => grants::revoke_from_sql(&relations, &former_readers),
        None => correct_all_sql(parent, &relations),
    };
    statements.extend(grants::close_schemas_sql(parent, &former_readers));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}

fn correct_all_sql(parent: &Parent, relations: &[&Relation]) -> Vec<Sql> {
    let mut statements = Vec::new();
    for relation in relations {
        if relation.owner_lacks_rights {
            statements.push(sql!(
                "grant all on {relation} to {owner}",
                relation = relation.name,
                owner = parent.owner.name,
            ));
        }
    }
    for function in inspect::functions_with_wrong_privileges(parent) {
        statements.push(grants::revoke_all_on_function_sql(&function.name));
    }
    let names = relations.iter().map(|relation| &relation.name).collect();
    statements.extend(grants::restrict_sql(parent, names));
    statements
}
