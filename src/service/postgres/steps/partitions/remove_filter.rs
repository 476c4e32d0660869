//! Step: drops a filter table that the guard no longer uses.
//!
//! The step first waits for the writers that may still run the old guard, which reads that table.
//! It locks only filter tables, and fails at once if a dump or any other session uses them.

use crate::service::{
    error::Result,
    inbox::{Inbox, QualifiedName},
    postgres::{
        History, Properties, Session, WaitsFor,
        guard::{Guard, filter, writers},
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 1,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

pub(crate) async fn apply(
    session: &mut Session,
    inbox: &Inbox,
    table: &QualifiedName,
) -> Result<()> {
    let mut guard = Guard::load_state(session, inbox).await?;
    writers::wait_for_writers(session, &mut guard).await?;
    filter::drop_old(session, &guard, table).await
}
