//! Finds the sequences that are about to repeat stored ids, as after an import of rows with their
//! ids. The catalog does not show that, so this looks into an index of each partition.

use std::time::Duration;

use crate::service::{
    error::Result,
    inbox::{Column, Key, LaggingSequence, Parent},
    postgres::{
        Role, Session,
        script::{LOCK_TIMEOUT, STATEMENT_TIMEOUT},
        sql, sql_file,
    },
};

/// Only this many of a sequence's next values count, so that a stray huge id is no problem.
const VALUES_AHEAD: i64 = 1_000;

/// A table that cannot be scanned in this time is not checked, so that it can still be adopted.
const SCAN_LIMIT: Duration = Duration::from_secs(10);

/// How long the search may take.
#[derive(Clone, Copy)]
pub(crate) enum Patience {
    OfHealthCheck,
    OfCommand,
}

/// Checks each indexed serial column outside the message key. A table without one costs no query.
/// Only a command checks a column that needs a scan, as in the key `(tenant, id)`.
pub(crate) async fn lagging_sequences(
    session: &mut Session,
    table: &Parent,
    key: &Key,
    patience: Patience,
) -> Result<Vec<LaggingSequence>> {
    let role = Role::owner_or_login(&table.owner);

    let mut found = Vec::new();
    for sequence in &table.indexed_sequences {
        let (lock_timeout, limit) = match (patience, sequence.needs_scan) {
            (Patience::OfHealthCheck, false) => (Duration::from_millis(20), Duration::from_secs(2)),
            (Patience::OfHealthCheck, true) => continue,
            (Patience::OfCommand, false) => (LOCK_TIMEOUT, STATEMENT_TIMEOUT),
            (Patience::OfCommand, true) => (LOCK_TIMEOUT, SCAN_LIMIT),
        };
        let column = &sequence.column;
        let Some(largest_id) = table.column(column).and_then(Column::largest_serial_id) else {
            continue;
        };
        // Each server of a distributed table has a range of ids of its own.
        if key.names().contains(column) || table.is_distributed() {
            continue;
        }
        let query = sql!(
            sql_file!("partitions/ids_ahead"),
            lock_timeout,
            table = table.name,
            column,
            column_name = column.0,
            sequence = sequence.name.quoted(),
            largest_id,
            values = VALUES_AHEAD,
        );
        let result: Result<Option<LaggingSequence>> = session.fetch_json(&role, query, limit).await;
        match result {
            Err(error) if error.is_cancelled() && sequence.needs_scan => tracing::warn!(
                "{} is too large to check whether the sequence {} is beyond its stored ids",
                table.name,
                sequence.name
            ),
            result => found.extend(result?),
        }
    }
    Ok(found)
}
