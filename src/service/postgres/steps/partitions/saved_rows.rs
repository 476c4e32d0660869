//! Steps: begins to save the rows that leave a held partition, and drops the trigger after the
//! release.
//!
//! Inserts wait for up to 100 ms for the change of the partition's trigger. `inboxd hold` applies
//! the first step too, so it must allow for another session doing the same.

use crate::service::{
    error::Result,
    format,
    inbox::{Inbox, Partition, QualifiedName},
    plan::Target,
    postgres::{
        Event, EventKind, History, Part, Properties, Session, WaitsFor,
        catalog::statistics,
        ddl::{
            comments,
            lock_limits::{self, LockMode},
            saved_rows,
        },
        store,
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 4,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

/// The history warns if a hold gets a new table, because its earlier rows are not in that one.
pub(crate) fn properties_of_begin(inbox: &Inbox, target: &Target) -> Properties {
    let mut partitions = inbox.partitions.iter();
    if partitions.any(|it| it.name == target.partition && it.misses_saved_rows()) {
        return Properties {
            history: History::Repair,
            ..PROPERTIES
        };
    }
    PROPERTIES
}

/// The lock waits for the transactions that have changed the partition, so every row that it has at
/// the commit is saved when it leaves.
pub(crate) async fn begin(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let mut partitions = inbox.partitions_that_must_save();
    let partition = partitions.find(|it| it.name == target.partition);
    let (Some(partition), Some(day)) = (partition, target.range.day()) else {
        return Ok(());
    };

    // This commits first, so that other holds and runs do not have to wait for the lock too.
    let statements = saved_rows::prepare_sql(inbox, partition, day);
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await?;

    let marker = partition.marker.clone().unwrap_or_default();
    let marker = marker.with_saved_rows(partition.holds());
    let mut statements = vec![comments::replace_marker_sql(partition, &marker)];
    if let Some(text) = describe_unsaved_rows(session, partition).await? {
        let event = Event::new(EventKind::Run, Some(inbox.name()), text);
        statements.push(store::unless_disk_is_full_sql(event.insert_sql()));
    }
    statements.extend(saved_rows::begin_sql(inbox, partition, day));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}

/// Says about how many rows have left a partition without a saved copy. `None` if the server has
/// counted none, or if the saving has begun already.
pub(crate) async fn describe_unsaved_rows(
    session: &mut Session,
    partition: &Partition,
) -> Result<Option<String>> {
    if partition.is_saving() {
        return Ok(None);
    }
    let saved = partition.saved_rows.iter().map(|saved| saved.oid);
    let tables = saved.chain([partition.oid]).collect();
    let mut rows = 0;
    for table in statistics::counters(session, tables).await? {
        if table.oid == partition.oid {
            // Both are upper limits, because the server also counts what was rolled back.
            rows += table.deleted.min(table.inserted - table.live);
        } else {
            rows -= table.rows;
        }
    }

    Ok((rows > 0).then(|| {
        format!(
            "About {} had already left {} without a saved copy, by an estimate that can include \
             rollbacks. The setting keep_while can keep messages wherever they have moved.",
            format::count(rows, "row"),
            partition.name
        )
    }))
}

pub(crate) async fn remove_trigger(
    session: &mut Session,
    inbox: &Inbox,
    name: &QualifiedName,
) -> Result<()> {
    let mut statements = vec![lock_limits::yield_to_dump_sql(name, inbox.name())];
    statements.extend(lock_limits::lock_briefly_sql(
        inbox,
        name,
        LockMode::AccessExclusive,
    ));
    // The hold may have been placed again.
    let partition = inbox.attached().find(|it| it.name == *name);
    statements.extend(partition.map(comments::require_unchanged_sql));
    statements.extend(saved_rows::drop_trigger_sql(inbox, name));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}
