//! The warnings and the notes before an adoption. A warning needs a reason in this table. What
//! holds for most tables is a note, which only the dry run shows.
//! docs/differences.md has all differences from an ordinary table.

use std::time::Duration;

use super::{
    choose_key::{is_generated_id, require_values},
    facts::Source,
    report::Finding,
};
use crate::service::{
    format,
    inbox::{Inbox, Index, PartitionBy},
    inspect::risky_publications,
    postgres::{catalog::ServerState, lock_table::LockShortage},
    run::command::Command,
};

/// A message is updated a few times while it is processed. A checkpoint is updated far more often.
const MANY_UPDATES_PER_ROW: i64 = 10;

/// Fewer updates than this do not show that the rows are checkpoints.
const MIN_UPDATES: i64 = 100;

/// The warnings about the table's key, storage and partitions.
pub(super) fn check_structure(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(check_key_default(inbox));
    found.extend(check_nullable_key(inbox));
    found.extend(check_unlogged(source));
    found.extend(check_own_partitions(inbox, source));
    found
}

/// Warns of a key that an insert can leave to the database.
fn check_key_default(inbox: &Inbox) -> Option<Finding> {
    let columns = &inbox.key.columns;
    let has_default = columns.iter().any(is_generated_id)
        || columns.iter().all(|column| column.default.is_some());
    has_default.then(|| {
        Finding::warning(
            "the message key has a default value, so duplicates are detected only if the insert \
             supplies the key",
            "Make sure that your consumers insert the id of each message explicitly",
        )
    })
}

fn check_nullable_key(inbox: &Inbox) -> Option<Finding> {
    let key = &inbox.key;
    let cause = format!("the message key {key} can be null");
    key.is_nullable()
        .then(|| Finding::warning(cause, require_values(key)))
}

/// Warns of an unlogged table. It stays unlogged after the adoption.
pub(super) fn check_unlogged(source: &Source) -> Option<Finding> {
    let names: Vec<_> = source
        .leaves
        .iter()
        .filter(|leaf| leaf.is_unlogged)
        .map(|leaf| &leaf.name)
        .collect();
    if names.is_empty() {
        return None;
    }
    Some(Finding::warning(
        format!(
            "a crash or a failover empties the unlogged table {}",
            format::list(&names)
        ),
        "The table's messages would then be processed again if they are redelivered. To prevent \
         that, run `alter table … set logged` first, which blocks inserts while it rewrites the \
         table. New partitions are always logged, so they write WAL",
    ))
}

/// Warns that the table is partitioned already, and of each time column that the key omits.
fn check_own_partitions(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    if source.is_partitioned {
        let remedy = if source.has_partman {
            "First delete the table's row from pg_partman's part_config, or run_maintenance() \
             will fail"
        } else {
            "Stop the job or extension that creates and drops the table's partitions"
        };
        let cause = "the table is already partitioned, and an undo will not restore its current \
                     partitions";
        found.push(Finding::warning(cause, remedy));
    }

    for column in &source.time_columns {
        if !inbox.key.names().contains(column) {
            found.push(Finding::warning(
                format!("the time column {column} is not part of the message key"),
                "Make sure that two rows which differ only in that column are the same message",
            ));
        }
    }
    found
}

/// Warns if the server's lock table will be too small once the inbox has all its partitions.
pub(super) fn check_lock_table(
    inbox: &Inbox,
    source: &Source,
    server: &ServerState,
) -> Option<Finding> {
    // Only the guard searches all partitions.
    if inbox.partition_by != PartitionBy::InboxDay {
        return None;
    }

    let most_indexes = source.leaves.iter().map(|leaf| leaf.indexes.len()).max()?;
    let shortage = LockShortage::find(server, inbox.policy(), most_indexes as u64)?;
    Some(Finding::warning(
        LockShortage::SUMMARY,
        format!(
            "{}. {}, or choose a shorter --retention",
            shortage.effect(),
            shortage.remedy()
        ),
    ))
}

/// The warnings about the applications and publications that use the table.
pub(super) fn check_usage(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(check_updates(inbox, source));
    found.extend(check_checkpoints(source));
    found.extend(check_rails(inbox, source));
    found.extend(check_jdbc(inbox, source));
    found.extend(check_publications(inbox, source));
    found
}

/// Warns of a table whose statistics show updates. They count rows, so they cannot tell a worker
/// from a backfill.
pub(super) fn check_updates(inbox: &Inbox, source: &Source) -> Option<Finding> {
    source.is_updated().then(|| {
        Finding::warning(
            format!("the table's rows are updated: {}", update_counts(source)),
            format!(
                "{}. If those updates will not recur, as after a backfill, ignore this warning",
                cost_of_updates(inbox)
            ),
        )
    })
}

/// What an inbox changes for a worker that looks for rows and updates them, and the remedy.
pub(super) fn cost_of_updates(inbox: &Inbox) -> String {
    let partitions = match inbox.policy().partition_count() {
        Some(count) => format!("all {count} partitions"),
        None => "all partitions".into(),
    };
    let mut text = match inbox.partition_by {
        PartitionBy::InboxDay => format!(
            "On an inbox, each update and each poll for work searches {partitions}, which can \
             more than halve the throughput. An update fails with SQLSTATE 40001 if a redelivery \
             moves its row at the same time, so workers must retry it. "
        ),
        // Rows never move here, and an id names its partition.
        PartitionBy::MessageId => format!(
            "On an inbox, each poll for work searches {partitions}, and so does each update that \
             does not name the message id. "
        ),
    };
    if inbox.policy().keep_while.is_none() {
        text += "Unfinished rows expire with their partition, even if they were updated recently, \
                 unless you protect them with --keep-while. ";
    }
    text + "Consider keeping unfinished work in a table of its own (see docs/webhooks.md)"
}

fn update_counts(source: &Source) -> String {
    format!(
        "{} for {}",
        format::count(format::round_number(source.updated_rows), "update"),
        format::count(format::round_number(source.inserted_rows), "insert"),
    )
}

/// Warns of a table whose rows are updated so often that they are probably not messages.
fn check_checkpoints(source: &Source) -> Option<Finding> {
    let max_usual_updates = MIN_UPDATES.max(source.inserted_rows * MANY_UPDATES_PER_ROW);
    if source.updated_rows <= max_usual_updates {
        return None;
    }
    Some(Finding::warning(
        format!(
            "the table's rows are updated unusually often: {}",
            update_counts(source)
        ),
        "Do not adopt a table that stores checkpoints or offsets. A row expires with the \
         partition into which it was inserted, even if the row is still being updated",
    ))
}

/// Warns that a Rails model needs changes before it can use an inbox with `inbox_day`.
fn check_rails(inbox: &Inbox, source: &Source) -> Option<Finding> {
    if !source.is_rails || inbox.partition_by != PartitionBy::InboxDay {
        return None;
    }
    Some(Finding::warning(
        "this is a Rails database, and after the adoption, code that tests `insert(row).any?` \
         would skip every message. Rails finds no primary key on an inbox, so `insert` returns an \
         empty result even for a new message",
        "In the model, set `self.primary_key` and `self.ignored_columns = [\"inbox_day\"]`. \
         Insert with `create!`, and rescue `RecordNotUnique`. See docs/orms.md",
    ))
}

/// Warns of Java code that loses messages. The watch cannot find it, because a safe insert sends
/// the same SQL.
fn check_jdbc(inbox: &Inbox, source: &Source) -> Option<Finding> {
    if !source.has_jdbc_session || inbox.partition_by != PartitionBy::InboxDay {
        return None;
    }
    Some(Finding::warning(
        "a Java application is connected through JDBC, and common Spring code loses messages after \
         an adoption",
        "Give `SimpleJdbcInsert` its `usingColumns`, or every insert fails after the next restart. \
         Treat only `DuplicateKeyException` as a duplicate. Replace spring-kafka's default error \
         handler, which skips a record after ten attempts. See docs/orms.md#java",
    ))
}

/// Warns of each publication that would break a subscriber of the inbox.
fn check_publications(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, risk) in risky_publications(inbox) {
        // `refusals::check_published_via_root` has a finding for such a publication already.
        let is_reported_as_change = source
            .memberships
            .iter()
            .any(|membership| membership.publication == *name && !membership.is_via_root);
        if !is_reported_as_change {
            found.push(Finding::warning(
                format!("the publication {name} can break its subscribers after the adoption"),
                format!("{risk}. See docs/replication.md for the remedy"),
            ));
        }
    }
    found
}

/// The change that nearly every application needs: an inbox has no key that a conflict target could
/// name. A UUIDv7 inbox keeps its key.
pub(super) fn consumer_change(inbox: &Inbox) -> Option<String> {
    (inbox.partition_by == PartitionBy::InboxDay).then(|| {
        format!(
            "Before you adopt the table, make sure that your consumers insert with \
             `on conflict do nothing`. On an inbox, `on conflict {}` fails, and so do \
             `on conflict on constraint` and `do update`.",
            inbox.key
        )
    })
}

/// What the operator must know even without a dry run: what expires, and what consumers notice.
pub(super) fn consequences(inbox: &Inbox) -> Vec<String> {
    let mut consequences = vec![expiry_note(inbox)];
    if inbox.partition_by == PartitionBy::InboxDay {
        consequences.push(
            "The table gains the column inbox_day. Leave it out of your models and \
             inserts (see docs/orms.md). Code that reads `select *` can fail."
                .into(),
        );
    } else if let Some(id) = &inbox.parent.range_column {
        consequences.push(format!(
            "The table will be partitioned by the timestamp in {id}, so every value of that \
             column must be a UUIDv7. You cannot convert the table back with --undo."
        ));
    }
    consequences
}

/// The further effects of the adoption, which need no action.
pub(super) fn notes(
    inbox: &Inbox,
    source: &Source,
    server: &ServerState,
    undo: &Command,
    lock_timeout: Duration,
) -> Vec<String> {
    let mut notes = Vec::new();
    if inbox.partition_by == PartitionBy::InboxDay {
        notes.extend(guard_notes(inbox, source, server, undo));
    }

    if !inbox.parent.related_tables.is_empty() {
        notes.push(format!(
            "Creating or removing a partition locks {}, because PostgreSQL locks the tables on \
             both sides of a foreign key. Other sessions can be blocked while inboxd waits for \
             the locks, for up to {} ms per attempt (schedule.lock_timeout).",
            format::list(&inbox.parent.related_tables),
            lock_timeout.as_millis()
        ));
    }
    notes.push(format!(
        "If you dump selected schemas with `pg_dump -n`, also include the schemas {} and inboxd.",
        inbox.policy().partition_schema
    ));
    notes
}

/// The notes for an inbox that is partitioned by `inbox_day`.
fn guard_notes(
    inbox: &Inbox,
    source: &Source,
    server: &ServerState,
    undo: &Command,
) -> Vec<String> {
    let mut notes = Vec::new();
    let keys: Vec<&String> = source
        .unique_indexes
        .iter()
        .map(|index| &index.name.name)
        .collect();
    if !keys.is_empty() {
        notes.push(format!(
            "The partitions enforce the message key, so the table itself loses {}. A unique \
             violation (SQLSTATE 23505) then reports the name of the partition's constraint. A \
             migration that refers to one of the original keys by name fails. To apply such a \
             migration, run {undo}, migrate, and adopt the table again.",
            format::list(&keys)
        ));
    }

    let is_further_key = |index: &Index| !inbox.key.is_within(&index.columns);
    if source.unique_indexes.iter().any(is_further_key) {
        notes.push(
            "The message key is the only unique key of the daily partitions. The other keys \
             become plain indexes, so that a repeated id does not make `on conflict do nothing` \
             skip a new message. The original table keeps its keys, and can take new rows until \
             the end of tomorrow."
                .into(),
        );
    }

    if let Some(lookups) = inbox.policy().partition_count() {
        notes.push(format!(
            "A `select` by the message key needs {lookups} index lookups instead of one, because \
             it searches every partition. If your consumers select before they insert, remove the \
             `select` and use the result of the insert."
        ));
    }
    notes.push(format!(
        "Each inserted message holds a lock until its transaction ends. All open transactions \
         share PostgreSQL's lock table, so together they must stay under {} messages \
         (max_locks_per_transaction × max_connections). Otherwise, inserts fail with SQLSTATE \
         53200 (out of shared memory).",
        server.locks_per_connection * server.connections
    ));
    notes
}

/// The note on when messages are removed.
pub(super) fn expiry_note(inbox: &Inbox) -> String {
    let Some(retention) = inbox.policy().retention else {
        return "The retention period is unknown, so nothing will expire. To set it, add \
                --retention."
            .into();
    };
    let restart = match inbox.partition_by {
        PartitionBy::InboxDay => ", and a duplicate can start the period again",
        PartitionBy::MessageId => "",
    };
    format!(
        "Messages expire after {} (--retention) and inboxd removes them, so stop your cleanup \
         job. That period is a minimum: a key is remembered until its whole partition is \
         removed{restart}. If you use keys again on purpose, such as content hashes or time \
         windows, new messages can be skipped as duplicates.",
        format::duration(retention)
    )
}
