//! Steps: restores the trigger on each partition that detects `truncate`, and the inbox's triggers
//! that refuse changes by `ctid` alone. Inserts wait for up to 100 ms for each table.

use crate::service::{
    error::Result,
    inbox::Inbox,
    postgres::{
        History, Part, Properties, Session, WaitsFor,
        ddl::{
            lock_limits::{self, LockMode},
            schemas, triggers,
        },
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 4,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Repair,
};

pub(crate) async fn restore_change_triggers(session: &mut Session, inbox: &Inbox) -> Result<()> {
    schemas::restore_if_dropped(session, inbox).await?;

    let function = Part::Transaction(triggers::create_change_function_sql(inbox));
    lock_limits::execute(session, inbox, function).await?;

    // Each partition gets its own transaction, so that inserts wait for only one lock at a time.
    for partition in inbox
        .partitions_without_change_trigger()
        .unwrap_or_default()
    {
        let mut statements =
            lock_limits::lock_briefly_sql(inbox, partition, LockMode::ShareRowExclusive);
        statements.extend(triggers::create_on_partition_sql(inbox, partition));
        lock_limits::execute(session, inbox, Part::Transaction(statements)).await?;
    }
    Ok(())
}

pub(crate) async fn restore_ctid_check(session: &mut Session, inbox: &Inbox) -> Result<()> {
    schemas::restore_if_dropped(session, inbox).await?;

    let mut statements =
        lock_limits::lock_briefly_sql(inbox, inbox.name(), LockMode::ShareRowExclusive);
    statements.extend(triggers::create_ctid_check_sql(inbox));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
