//! Step: rebuilds the unique index of a partition, because somebody has dropped it.
//!
//! The build blocks no insert. It fails if there are duplicate rows, which only an operator may
//! remove. Making the index the primary key then blocks inserts for up to 100 ms.

use crate::service::{
    error::Result,
    inbox::Identifier,
    inspect::Inbox,
    plan::Target,
    postgres::{
        History, Kind, Part, Queue, Role, Script, Session, WaitsFor,
        ddl::lock_limits,
        retries,
        script::{LOCK_TIMEOUT, SCAN_TIMEOUT},
        sql,
    },
};

const LOCK_RETRIES: usize = 10;

pub(crate) const KIND: Kind = Kind {
    // The index build is too costly to retry at once. Only `add primary key` is retried.
    retries: 0,
    waits_for: WaitsFor::Snapshots,
    reads_whole_days: true,
    history: History::Repair,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let (day, parent) = (&target.partition, &inbox.parent);
    let script = |parts| {
        Script::new(Role::owner(&parent.owner), parts).with_timeouts(LOCK_TIMEOUT, SCAN_TIMEOUT)
    };
    // Keep the suffix short, or long names lose their date and two partitions' indexes collide.
    let index = day.with_suffix("key");
    let (name, key) = (Identifier(index.name.clone()), inbox.key.names());
    let drop = Part::Standalone(sql!("drop index concurrently if exists {index}", index));
    let create = Part::Standalone(sql!(
        "create unique index concurrently {name} on {day} ({key})",
        name,
        day,
        key
    ));
    let _turn = session.wait_for_turn_to_scan(Queue::Urgent).await?;
    if let Err(error) = session.execute(&script(vec![drop.clone(), create])).await {
        // Drop the invalid index. If that fails too, the next attempt drops it.
        let _ = session.execute(&script(vec![drop])).await;
        return Err(error);
    }
    let facts = parent.attached().filter(|facts| facts.name == *day);
    let mut indexes = facts.flat_map(|facts| &facts.unique_indexes);
    if inbox.key.is_nullable() || indexes.any(|index| index.is_primary) {
        return Ok(());
    }
    // Logical replication needs a primary key to publish the guard's updates of duplicate rows.
    let mut statements = vec![lock_limits::yield_to_dump(day, inbox.name())];
    statements.extend(lock_limits::lock_briefly(day, "access exclusive"));
    statements.push(sql!(
        "alter table {day} add primary key using index {name}",
        day,
        name
    ));
    retries::execute(
        session,
        &script(vec![Part::Transaction(statements)]),
        parent,
        LOCK_RETRIES,
    )
    .await
}
