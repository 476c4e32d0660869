//! Step: corrects one table's row-level security and replica identity to suit its inbox.
//!
//! The step blocks inserts for up to 100 ms, and fails at once if a dump is reading the table.

use crate::service::{
    error::Result,
    inbox::{Inbox, QualifiedName},
    inspect,
    postgres::{
        History, Part, Properties, Session, WaitsFor,
        ddl::{
            alter,
            lock_limits::{self, LockMode},
        },
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 4,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

pub(crate) async fn apply(
    session: &mut Session,
    inbox: &Inbox,
    table: &QualifiedName,
) -> Result<()> {
    let mut statements = vec![lock_limits::yield_to_dump_sql(table, inbox.name())];
    statements.extend(lock_limits::lock_briefly_sql(
        inbox,
        table,
        LockMode::AccessExclusive,
    ));

    for adjustment in inspect::adjustments(&inbox.parent) {
        if adjustment.table != *table {
            continue;
        }
        match adjustment.row_security {
            Some(true) => statements.push(alter::enable_row_security_sql(table)),
            Some(false) => statements.push(alter::disable_row_security_sql(table)),
            None => {}
        }
        if let Some(identity) = adjustment.replica_identity {
            statements.push(alter::replica_identity_sql(table, identity));
        }
    }
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
