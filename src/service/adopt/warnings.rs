//! The warnings and the notes before an adoption. A warning needs a reason in this table. What
//! holds for most tables is a note, which only the dry run shows.
//! docs/differences.md has all differences from an ordinary table.

use super::{choose_key::is_generated_id, facts::Source, report::Finding};
use crate::service::{
    format,
    inbox::{Inbox, OnExpiry, PartitionBy},
    inspect::risky_publications,
    postgres::{catalog::ServerState, lock_table::LockShortage},
    run::command::Command,
};

/// Disk space is worth a note from this size of the table on.
const LARGE_TABLE_BYTES: i64 = 100_000_000;

/// A message is updated a few times while it is processed. A checkpoint is updated far more often.
const MANY_UPDATES_PER_ROW: i64 = 10;

/// Fewer updates than this show nothing about how the table is used.
const MIN_UPDATES: i64 = 100;

/// The warnings about the table's key, storage and partitions.
pub(super) fn check_structure(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(check_key_default(inbox));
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
            "the key has a default, so only inserts that give its value are deduplicated",
            "Make sure that consumers insert the id of the message",
        )
    })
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
        "Its messages would then be processed again. To prevent that, run `alter table … set \
         logged` first, which blocks inserts while it rewrites the table. New partitions are \
         always logged, so they write WAL",
    ))
}

/// Warns that the table is partitioned already, and of each time column that the key omits.
fn check_own_partitions(inbox: &Inbox, source: &Source) -> Vec<Finding> {
    let mut found = Vec::new();
    if source.is_partitioned {
        let remedy = if source.has_partman {
            "Delete its row in pg_partman's part_config first, or run_maintenance() will fail"
        } else {
            "Stop whatever creates and drops its partitions"
        };
        let cause = "it has partitions of its own, which an undo does not bring back";
        found.push(Finding::warning(cause, remedy));
    }

    for column in &source.time_columns {
        if !inbox.key.names().contains(column) {
            found.push(Finding::warning(
                format!("{column} is not part of the key"),
                "Make sure that a row which differs only in it is a duplicate",
            ));
        }
    }
    found
}

/// Warns if the server's lock table will be too small once the inbox has all its days.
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
    found.extend(check_updates(source));
    found.extend(check_rails(inbox, source));
    found.extend(check_publications(inbox, source));
    found
}

/// Warns of a table whose rows are updated so often that they are probably not messages.
fn check_updates(source: &Source) -> Option<Finding> {
    let max_usual_updates = MIN_UPDATES.max(source.inserted_rows * MANY_UPDATES_PER_ROW);
    if source.updated_rows <= max_usual_updates {
        return None;
    }
    Some(Finding::warning(
        format!(
            "its rows are updated again and again: {} for {}",
            format::count(format::round_number(source.updated_rows), "update"),
            format::count(format::round_number(source.inserted_rows), "insert"),
        ),
        "Do not adopt a table of checkpoints or offsets. An update does not renew a row, which \
         expires with the day of its insert",
    ))
}

/// Warns that a Rails model needs changes before it can use an inbox with `inbox_day`.
fn check_rails(inbox: &Inbox, source: &Source) -> Option<Finding> {
    if !source.is_rails || inbox.partition_by != PartitionBy::InboxDay {
        return None;
    }
    Some(Finding::warning(
        "this is a Rails database, where `insert(row).any?` would skip every message",
        "Set `self.primary_key` and `self.ignored_columns = [\"inbox_day\"]`, and use \
         `create!` with a rescue of `RecordNotUnique`: see docs/orms.md",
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
                format!("the publication {name} will not suit a subscriber"),
                format!("{risk}. docs/replication.md has the remedy"),
            ));
        }
    }
    found
}

/// What the operator must know even without a dry run: what expires, and what consumers notice.
pub(super) fn consequences(inbox: &Inbox) -> Vec<String> {
    let mut consequences = vec![expiry_note(inbox, "The old table")];
    if inbox.partition_by == PartitionBy::InboxDay {
        consequences.push(
            "It gets the column inbox_day. Leave that out of your models and inserts \
             (docs/orms.md). A prepared `select *` fails until it is prepared again."
                .into(),
        );
    } else if let Some(id) = &inbox.parent.range_column {
        consequences.push(format!(
            "It is partitioned by the time in {id}, which must be a UUIDv7. There is no --undo."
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
) -> Vec<String> {
    let mut notes = Vec::new();
    if source.updated_rows > 0 && inbox.policy().keep_while.is_none() {
        notes.push(
            "An update does not renew a row. If the table holds unfinished work, keep that with a \
             condition, such as `--keep-while \"done_at is null\"`."
                .into(),
        );
    }
    if source.bytes > LARGE_TABLE_BYTES {
        notes.push(format!(
            "The new days need disk space beside the old table. If that holds one retention, \
             expect {} more, and the indexes, until it has expired.",
            format::bytes(source.bytes)
        ));
    }

    if inbox.partition_by == PartitionBy::InboxDay {
        notes.extend(guard_notes(inbox, source, server, undo));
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
            "Each day has its own keys, so the table loses {}. A duplicate raises 23505 with \
             another name, and a migration that names such a key fails. For that migration, run \
             {undo}, migrate, and adopt again.",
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
pub(super) fn expiry_note(inbox: &Inbox, subject: &str) -> String {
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
