//! Step: copies the inbox's read privileges to its partitions and filter tables, and revokes all
//! other privileges on inboxd's objects, except the owner's. It blocks no insert.

use crate::service::{
    error::Result,
    inspect::{self, Inbox, Relation},
    postgres::{
        History, Kind, Part, Session, WaitsFor,
        ddl::{grants, lock_limits},
        sql,
    },
};

pub(crate) const KIND: Kind = Kind {
    retries: 1,
    waits_for: WaitsFor::Users,
    reads_whole_days: false,
    history: History::Routine,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let (parent, mut statements) = (&inbox.parent, Vec::new());
    let (wrong, owner) = (
        inspect::relations_with_wrong_privileges(parent),
        &parent.owner.name,
    );
    for Relation { name, .. } in wrong.iter().filter(|found| found.owner_lacks_rights) {
        statements.push(sql!("grant all on {name} to {owner}", name, owner));
    }
    for function in inspect::functions_with_wrong_privileges(parent) {
        statements.push(grants::revoke_all_on_function(&function.name, ""));
    }
    statements.extend(grants::restrict(
        parent,
        wrong.iter().map(|found| &found.name).collect(),
    ));
    lock_limits::execute(session, &inbox.parent, Part::Transaction(statements)).await
}
