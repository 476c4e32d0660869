//! Step: copies the inbox's read privileges to its partitions and filter tables, and revokes all
//! other privileges on inboxd's objects, except the owner's. It blocks no insert.

use crate::service::{
    error::Result,
    inbox::Inbox,
    inspect,
    postgres::{
        History, Part, Properties, Session, WaitsFor,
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

    let mut statements = Vec::new();
    for relation in &relations {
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

    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
