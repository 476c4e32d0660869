//! Step: rebuilds the unique index of a partition, because somebody has dropped it.
//!
//! The build blocks no insert. It fails if there are duplicate rows, which only an operator may
//! remove. The step counts them, because no later count could. Making the index the primary key
//! blocks inserts for up to 100 ms.

use crate::service::{
    error::Result,
    format,
    inbox::{Identifier, Inbox, QualifiedName},
    plan::{Action, Target},
    postgres::{
        Event, EventKind, History, Level, Part, Properties, Role, Script, Session, WaitsFor,
        ddl::lock_limits::{self, LockMode},
        retries, scan_limit,
        script::LOCK_TIMEOUT,
        sql,
        steps::blocking::Limited,
        store::{self, doubled},
    },
};

const LOCK_RETRIES: usize = 10;

pub(crate) const PROPERTIES: Properties = Properties {
    // The index build is too costly to retry at once. Only `add primary key` is retried.
    retries: 0,
    waits_for: WaitsFor::Snapshots,
    reads_whole_partitions: true,
    history: History::Repair,
};

pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let partition = &target.partition;
    // Keep the suffix short, or long names lose their date and two partitions' indexes collide.
    let index = partition.with_suffix("key");

    if let Err(error) = build_index(session, inbox, partition, &index).await {
        if error.is_unique_violation() {
            count_doubled(session, inbox, partition).await?;
        }
        return Err(error);
    }

    // Logical replication needs a primary key to publish the guard's updates of duplicate rows.
    if !inbox.key.is_nullable() && !has_primary_key(inbox, partition) {
        add_primary_key(session, inbox, target, &index).await?;
    }
    Ok(())
}

/// Builds the unique index without blocking inserts, and cleans up after a failure.
async fn build_index(
    session: &mut Session,
    inbox: &Inbox,
    partition: &QualifiedName,
    index: &QualifiedName,
) -> Result<()> {
    // An interrupted concurrent build leaves an invalid index of this name, so drop it first.
    let drop_index = Part::Standalone(sql!("drop index concurrently if exists {index}", index));
    // `create index` takes a name without a schema, and uses the schema of the table.
    let create_index = Part::Standalone(sql!(
        "create unique index concurrently {name} on {partition} ({key})",
        name = Identifier(index.name.clone()),
        partition,
        key = inbox.key.names(),
    ));

    let build = script_for_scan(session, inbox, vec![drop_index.clone(), create_index]).await?;
    let result = session.execute(&build).await;
    if result.is_err() {
        // Drop the invalid index. If that fails too, the next attempt drops it.
        let clean_up = Script {
            parts: vec![drop_index],
            ..build
        };
        let _ = session.execute(&clean_up).await;
    }
    result
}

/// Counts the messages that the partition has stored twice, and reports them if their number has
/// grown. More can follow until an operator deletes the surplus rows, so the number is a lower
/// bound.
async fn count_doubled(
    session: &mut Session,
    inbox: &Inbox,
    partition: &QualifiedName,
) -> Result<()> {
    let query = sql!(
        "select to_json(count(*)) from (
           select from {partition} where row({key}) is not null group by {key} having count(*) > 1
         ) as doubled",
        partition,
        key = inbox.key.names(),
    );
    let messages: i64 = scan_limit::fetch_json(session, &inbox.parent, query).await?;
    if messages <= inbox.doubled.messages {
        return Ok(());
    }

    let description = format!(
        "Without its unique index, {} has accepted at least {} twice",
        partition.name,
        format::count(messages, "message")
    );
    let event = Event {
        level: Level::Warning,
        ..Event::new(EventKind::Count, Some(inbox.name()), description)
    };
    let statements = vec![doubled::save_count_sql(inbox, messages), event.insert_sql()];
    store::write(session, statements).await
}

fn has_primary_key(inbox: &Inbox, partition: &QualifiedName) -> bool {
    let facts = inbox
        .parent
        .attached()
        .find(|facts| facts.name == *partition);
    facts.is_some_and(|facts| facts.unique_indexes.iter().any(|index| index.is_primary))
}

/// Turns the unique index into the partition's primary key. This blocks inserts briefly.
async fn add_primary_key(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target,
    index: &QualifiedName,
) -> Result<()> {
    let partition = &target.partition;
    let mut statements = vec![lock_limits::yield_to_dump_sql(partition, inbox.name())];
    statements.extend(lock_limits::lock_briefly_sql(
        inbox,
        partition,
        LockMode::AccessExclusive,
    ));
    statements.push(sql!(
        "alter table {partition} add primary key using index {name}",
        partition,
        name = Identifier(index.name.clone()),
    ));

    let work = Limited {
        work: script_for_scan(session, inbox, vec![Part::Transaction(statements)]).await?,
        action: &Action::RestoreKey(target.clone()),
        inbox,
    };
    retries::while_busy(session, &work, &inbox.parent, WaitsFor::Users, LOCK_RETRIES).await
}

async fn script_for_scan(session: &mut Session, inbox: &Inbox, parts: Vec<Part>) -> Result<Script> {
    let limit = scan_limit::of_table(session, &inbox.parent).await?;
    Ok(Script::new(Role::owner(&inbox.parent.owner), parts).with_timeouts(LOCK_TIMEOUT, limit))
}
