//! Finds the sequences that are about to repeat stored ids, as after an import of rows with their
//! ids. The catalog does not show that, so this looks into an index of each partition.

use std::time::Duration;

use crate::service::{
    error::Result,
    inbox::{Key, LaggingSequence, Parent},
    postgres::{Role, Session, script::LOCK_TIMEOUT, sql, sql_file},
};

/// How far a search looks. Neither looks at all values, so that a stray huge id is no problem.
#[derive(Clone, Copy)]
pub(crate) enum Search {
    /// For the health check, which is repeated before the sequence gets much further.
    Quick,
    /// For a command, whose result must hold for days. Where a repeated id would violate a key, it
    /// looks much further, also from a sequence that has never been called, and even if that needs
    /// a scan, as with the key `(tenant, id)`.
    Thorough { limit: Duration },
}

/// Checks each indexed serial column outside the message key. A table without one costs no query.
pub(crate) async fn lagging_sequences(
    session: &mut Session,
    table: &Parent,
    key: &Key,
    search: Search,
) -> Result<Vec<LaggingSequence>> {
    let role = Role::owner_or_login(&table.owner);
    let (lock_timeout, limit) = match search {
        Search::Quick => (Duration::from_millis(20), Duration::from_secs(2)),
        Search::Thorough { limit } => (LOCK_TIMEOUT, limit),
    };

    let mut found = Vec::new();
    for sequence in &table.indexed_sequences {
        let Some(column) = table.column(&sequence.column) else {
            continue;
        };
        let Some(largest_id) = column.largest_serial_id() else {
            continue;
        };
        // Each server of a distributed table has a range of ids of its own.
        if key.names().contains(&column.name) || table.is_distributed() {
            continue;
        }
        let is_thorough =
            matches!(search, Search::Thorough { .. }) && key.has_other_key_on(table, &column.name);
        if sequence.needs_scan && !is_thorough {
            continue;
        }

        let values: i64 = if is_thorough { 100_000_000 } else { 1_000 };
        let first_value = if is_thorough && sequence.is_readable {
            sql!("(select last_value from {name})", name = sequence.name)
        } else {
            sql!("null")
        };
        let query = sql!(
            sql_file!("partitions/ids_ahead"),
            lock_timeout,
            table = table.name,
            column = column.name,
            column_name = column.name.0,
            is_identity = column.is_identity,
            sequence = sequence.oid,
            first_value,
            largest_id,
            values,
        );
        let lagging: Option<LaggingSequence> = session.fetch_json(&role, query, limit).await?;
        found.extend(lagging);
    }
    Ok(found)
}
