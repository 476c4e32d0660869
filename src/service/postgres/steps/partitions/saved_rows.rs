//! Steps: begins to save the rows that leave a held partition, and removes them after the release.
//!
//! Inserts wait for up to 100 ms for the change of the partition's trigger. `inboxd hold` and
//! `inboxd release` apply these steps too, so each must allow for another session doing the same.

use crate::service::{
    error::Result,
    inbox::{Inbox, Partition, QualifiedName, Stage},
    plan::Target,
    postgres::{
        History, Part, Properties, Session, WaitsFor,
        ddl::{
            comments,
            lock_limits::{self, LockMode},
            saved_rows,
        },
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 4,
    waits_for: WaitsFor::Users,
    reads_whole_partitions: false,
    history: History::Routine,
};

pub(crate) async fn begin(session: &mut Session, inbox: &Inbox, target: &Target) -> Result<()> {
    let partition = inbox.attached().find(|it| it.name == target.partition);
    let (Some(partition), Some(day)) = (partition, target.range.day()) else {
        return Ok(());
    };
    let table = inbox.object_names().saved_rows(day);

    // The table has a transaction of its own, so that no insert waits for its creation.
    let mut statements = vec![comments::require_unchanged_sql(partition)];
    statements.extend(saved_rows::create_table_sql(inbox, &table));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await?;

    let name = &partition.name;
    let mut statements = lock_limits::lock_briefly_sql(inbox, name, LockMode::ShareRowExclusive);
    statements.push(comments::require_unchanged_sql(partition));
    statements.extend(saved_rows::create_trigger_sql(inbox, name, &table));
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}

pub(crate) async fn remove(
    session: &mut Session,
    inbox: &Inbox,
    table: &QualifiedName,
) -> Result<()> {
    for partition in partitions_of(inbox, table) {
        let name = &partition.name;
        let mut statements = vec![lock_limits::yield_to_dump_sql(name, inbox.name())];
        statements.extend(lock_limits::lock_briefly_sql(
            inbox,
            name,
            LockMode::AccessExclusive,
        ));
        statements.push(comments::require_unchanged_sql(partition));
        statements.push(saved_rows::drop_trigger_sql(name));
        lock_limits::execute(session, inbox, Part::Transaction(statements)).await?;
    }
    let statements = saved_rows::drop_table_sql(inbox, table);
    lock_limits::execute(session, inbox, Part::Transaction(statements)).await
}

/// The existing partitions that save their rows in `table`. There is more than one only if the
/// user's own partitions are shorter than a day.
pub(crate) fn partitions_of<'a>(
    inbox: &'a Inbox,
    table: &QualifiedName,
) -> impl Iterator<Item = &'a Partition> + use<'a> {
    let day = inbox.object_names().day_of_saved_rows(table);
    let partitions = inbox.partitions.iter();
    partitions.filter(move |it| it.stage != Stage::Gone && it.range.day() == day)
}
