//! Reads the sizes and PostgreSQL's activity counters of daily partitions and of filter tables.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use serde::Deserialize;

use crate::service::{
    error::Result,
    inbox::{Inbox, SavedRows},
    postgres::{Session, Sql, citus, sql_file},
};

pub(crate) type StatisticsByTable = HashMap<u32, Statistics>;

/// A row of `sql/catalog/statistics.sql`.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Statistics {
    pub(crate) oid: u32,
    pub(crate) bytes: Option<i64>,
    /// The part of `bytes` that the indexes take, or 0 if the table is empty.
    pub(crate) index_bytes: Option<i64>,
    pub(crate) rows: i64,
    /// The live rows. Commits adjust this counter, and vacuum and analyze overwrite it.
    pub(crate) live: i64,
    pub(crate) dead: i64,
    /// `inserted` and `deleted` include rows that were rolled back.
    pub(crate) inserted: i64,
    pub(crate) deleted: i64,
    pub(crate) vacuums: i64,
    /// The number of scans of the table's indexes. `fetched` counts the rows that they found.
    pub(crate) scans: i64,
    pub(crate) fetched: i64,
}

impl Statistics {
    /// A number that differs whenever the table was written to or vacuumed. It must be the same sum
    /// that `sql/catalog/statistics.sql` compares it with.
    fn change_counter(&self) -> i64 {
        self.inserted + self.deleted + self.dead + self.vacuums
    }
}

/// How much of the statistics is read again. Measuring a table's size costs a dozen system calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refresh {
    /// The counters and the sizes of all tables. This is needed after a change of the catalog.
    Everything,
    /// The counters that may have changed, and only the sizes of today and of saved rows.
    Changes,
}

/// Reads the statistics of the inboxes' tables into `known`.
pub(crate) async fn update(
    session: &mut Session,
    known: &mut StatisticsByTable,
    inboxes: &[Inbox],
    now: DateTime<Utc>,
    refresh: Refresh,
) -> Result<()> {
    let mut rows: Vec<Statistics> = Vec::new();
    let mut request = Request::default();
    for inbox in inboxes {
        let is_distributed = inbox.parent.is_distributed();
        match refresh {
            // The coordinator's tables are empty, so only the workers have these numbers.
            Refresh::Everything if is_distributed => {
                rows.extend(citus::statistics::<Statistics>(session, &inbox.parent).await);
            }
            Refresh::Changes if is_distributed => {}
            Refresh::Everything => request.add_all(inbox),
            Refresh::Changes => request.add_changes(inbox, known, now),
        }
        for saved in SavedRows::of_inbox(&inbox.parent) {
            request.add_with_size(saved.oid);
        }
    }
    rows.extend(request.send(session).await?);

    // A table that was not measured keeps its last known size.
    for row in &mut rows {
        if row.bytes.is_none()
            && let Some(last) = known.get(&row.oid)
        {
            row.bytes = last.bytes;
            row.index_bytes = last.index_bytes;
        }
    }
    if refresh == Refresh::Everything {
        // All tables were read again. Forget those that no longer exist.
        known.clear();
    }
    known.extend(rows.into_iter().map(|row| (row.oid, row)));
    Ok(())
}

/// Returns the counters of these tables, each with those of its partitions.
pub(crate) async fn counters(session: &mut Session, tables: Vec<u32>) -> Result<Vec<Statistics>> {
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    let mut request = Request::default();
    for table in tables {
        request.add(table);
    }
    request.send(session).await
}

/// Returns the size of these tables with their partitions and indexes. It waits for no lock, and
/// leaves out a table that is locked exclusively.
pub(crate) async fn total_bytes(
    session: &mut Session,
    tables: impl IntoIterator<Item = u32>,
) -> Result<u64> {
    Ok(bytes_by_table(session, tables).await?.values().sum())
}

/// Like [`total_bytes`], but returns the size of each table.
pub(crate) async fn bytes_by_table(
    session: &mut Session,
    tables: impl IntoIterator<Item = u32>,
) -> Result<HashMap<u32, u64>> {
    let mut request = Request::default();
    for table in tables {
        request.add_with_size(table);
    }
    let rows = request.send(session).await?;
    let size = |row: &Statistics| Some((row.oid, row.bytes?.unsigned_abs()));
    Ok(rows.iter().filter_map(size).collect())
}

/// The inputs of `sql/catalog/statistics.sql`.
#[derive(Default)]
struct Request {
    tables: Vec<u32>,
    /// For each of the tables, its last known number of changes. It is skipped if that still holds.
    changes: Vec<Option<i64>>,
    /// The tables whose size is measured.
    sizes: Vec<u32>,
}

impl Request {
    /// Adds all partitions and filters of an inbox, with their sizes.
    fn add_all(&mut self, inbox: &Inbox) {
        for partition in inbox.attached().chain(inbox.detached()) {
            self.add_with_size(partition.oid);
        }
        for filter in inbox.parent.filters() {
            self.add_with_size(filter.oid);
        }
    }

    /// Adds today with its size, the earlier partitions if they have changed, and the filters.
    fn add_changes(&mut self, inbox: &Inbox, known: &StatisticsByTable, now: DateTime<Utc>) {
        for partition in inbox
            .attached()
            .filter(|partition| inbox.has_begun(partition, now))
        {
            if partition.range.contains(inbox.insert_time(now)) {
                self.add_with_size(partition.oid);
            } else {
                self.add_with_last_counters(partition.oid, known.get(&partition.oid));
            }
        }
        for filter in inbox.parent.filters() {
            self.add(filter.oid);
        }
    }

    /// Adds a table whose counters are always read, without its size.
    fn add(&mut self, table: u32) {
        self.tables.push(table);
        self.changes.push(None);
    }

    /// Adds a table that the query skips if its counters are still those of `last`.
    fn add_with_last_counters(&mut self, table: u32, last: Option<&Statistics>) {
        self.tables.push(table);
        self.changes.push(last.map(Statistics::change_counter));
    }

    fn add_with_size(&mut self, table: u32) {
        self.add(table);
        self.sizes.push(table);
    }

    async fn send(self, session: &mut Session) -> Result<Vec<Statistics>> {
        let inputs = [
            ("tables", Sql::array_setting(self.tables)),
            ("changes", Sql::array_setting(self.changes)),
            ("sizes", Sql::array_setting(self.sizes)),
        ];
        session
            .read_catalog(sql_file!("catalog/statistics"), &inputs)
            .await
    }
}
