//! The warnings and the notes before an adoption. Each appears only if it applies to the table.
//! docs/differences.md has all differences from an ordinary table.

use super::{
    choose_key::{candidates, is_filled_by_database},
    facts::Source,
    report::Finding,
};
use crate::service::{
    format,
    inbox::{OnExpiry, PartitionBy},
    inspect::{Inbox, risky_publications},
    postgres::catalog::ServerState,
};

/// Disk space is worth a note from this size of the table on.
const LARGE_TABLE_BYTES: i64 = 100_000_000;

/// The warnings about the table's keys and partitions.
pub(super) fn of_structure(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    for index in candidates(source) {
        if !inbox.key.is_within(&index.columns) {
            found.push(Finding::warning(
                format!(
                    "the unique key {} will hold within a day only",
                    index.name.name
                ),
                "Make sure that nothing relies on it to refuse a value of an earlier day",
            ));
        } else if is_filled_by_database(&index, &inbox.parent) {
            found.push(Finding::warning(
                "the key has a default, so only inserts that give its value are deduplicated",
                "Make sure that consumers insert the id of the message",
            ));
        }
    }

    if source.is_partitioned {
        let remedy = if source.has_partman {
            "Delete its row in pg_partman's part_config first, or run_maintenance() will fail"
        } else {
            "Stop whatever creates and drops its partitions"
        };
        let cause = "it has partitions of its own, which an undo does not bring back";
        found.push(Finding::warning(cause, remedy));
    }

    for time in &source.time_columns {
        if !inbox.key.names().contains(time) {
            found.push(Finding::warning(
                format!("{time} is not part of the key"),
                "Make sure that a row which differs only in it is a duplicate",
            ));
        }
    }
    found
}

/// The warnings about the applications and publications that use the table.
pub(super) fn of_usage(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    if source.updated_rows > 0 {
        let remedy = if inbox.policy().keep_while.is_some() {
            "Make sure that keep_while matches every row that must stay"
        } else {
            "Do not adopt a table of checkpoints or offsets. If it holds unfinished work, set \
             keep_while, as in --keep-while \"done_at is null\""
        };
        let cause = "its rows are updated, and an update does not renew a row: it expires with \
                     the day of its insert";
        found.push(Finding::warning(cause, remedy));
    }

    if source.is_rails && inbox.partition_by == PartitionBy::InboxDay {
        found.push(Finding::warning(
            "this is a Rails database, where `insert(row).any?` would skip every message",
            "Set `self.primary_key` and `self.ignored_columns = [\"inbox_day\"]`, and use \
             `create!` with a rescue of `RecordNotUnique`: see docs/orms.md",
        ));
    }

    for (name, risk) in risky_publications(inbox) {
        let is_reported_as_change = source
            .memberships
            .iter()
            .any(|membership| membership.publication == *name && !membership.is_via_root);
        if !is_reported_as_change {
            found.push(Finding::warning(
                format!("the publication {name} will not suit a subscriber"),
                format!("{risk}. docs/replication.md has the remedy"),
            ));
        }
    }
    found
}

/// The consequences of the adoption that need no action.
pub(super) fn notes(inbox: &Inbox, source: &Source, server: &ServerState) -> Vec<String> {
    let mut notes = vec![expiry(inbox, "The old table")];
    if source.bytes > LARGE_TABLE_BYTES {
        notes.push(format!(
            "The new days need disk space beside the old table. If that holds one retention, \
             expect {} more, and the indexes, until it has expired.",
            format::bytes(source.bytes)
        ));
    }

    if inbox.partition_by == PartitionBy::InboxDay {
        notes.extend(of_guard(inbox, source, server));
    } else if let Some(id) = &inbox.parent.range_column {
        notes.push(format!(
            "It is partitioned by the time in {id}, which must be a UUIDv7. There is no --undo."
        ));
    }

    if !inbox.parent.related_tables.is_empty() {
        notes.push(format!(
            "Because of a foreign key, creating or removing a day locks {} for up to 100 ms.",
            format::list(&inbox.parent.related_tables)
        ));
    }
    notes.push(format!(
        "`pg_dump -n` needs the schemas {} and inboxd too.",
        inbox.policy().partition_schema
    ));
    notes
}

/// The notes for an inbox that is partitioned by `inbox_day`.
fn of_guard(inbox: &Inbox, source: &Source, server: &ServerState) -> Vec<String> {
    let mut notes = vec![
        "It gets the column inbox_day. Leave that out of your models and inserts (docs/orms.md). \
         A prepared `select *` fails until it is prepared again."
            .to_owned(),
    ];

    let keys: Vec<&String> = source
        .unique_indexes
        .iter()
        .map(|index| &index.name.name)
        .collect();
    if !keys.is_empty() {
        notes.push(format!(
            "Each day has its own keys, so the table loses {}. A duplicate raises 23505 with \
             another name, and a migration that names such a key fails. For that migration, run \
             `inboxd adopt --undo`, migrate, and adopt again.",
            format::list(&keys)
        ));
    }

    if let Some(days) = inbox.policy().partition_count() {
        notes.push(format!(
            "A `select` by the key needs {days} index lookups in place of one, one for each day. \
             If consumers select before they insert, let the insert alone decide."
        ));
    }
    notes.push(format!(
        "Each inserted message holds a lock until its commit. Keep all open batches together \
         under {} messages (max_locks_per_transaction × max_connections), or they fail with 53200.",
        server.locks_per_connection * server.connections
    ));
    notes
}

/// The note on when messages are removed. `subject` names the table that holds the existing rows.
pub(super) fn expiry(inbox: &Inbox, subject: &str) -> String {
    let Some(retention) = inbox.policy().retention else {
        return "The retention is unknown, so nothing will expire. Add --retention.".into();
    };
    let retention = format::duration(retention);
    let removed = match inbox.policy().on_expiry {
        OnExpiry::Drop => "dropped",
        OnExpiry::Keep => "detached",
    };
    format!(
        "Messages expire after {retention} (--retention), so stop your cleanup job. {subject} is \
         {removed} with all its rows {retention} after it has taken its last one."
    )
}
