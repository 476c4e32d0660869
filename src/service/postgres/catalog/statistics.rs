//! Reads the sizes and PostgreSQL's activity counters of daily partitions and of filter tables.

use std::collections::HashMap;

use chrono::{DateTime, Utc};
use serde::Deserialize;

use crate::service::{
    error::Result,
    inspect::Inbox,
    postgres::{Session, Sql, citus, sql_file},
};

pub(crate) type StatisticsByTable = HashMap<u32, Statistics>;

/// A row of `sql/catalog/statistics.sql`.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Statistics {
    pub(crate) oid: u32,
    pub(crate) bytes: Option<i64>,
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
    fn changes(&self) -> i64 {
        self.inserted + self.deleted + self.dead + self.vacuums
    }
}

/// Refreshes `known`. Measuring a table's size costs a dozen system calls, so only today's
/// partition is measured again, unless the catalog has changed.
pub(crate) async fn update(
    session: &mut Session,
    known: &mut StatisticsByTable,
    inboxes: &[Inbox],
    now: DateTime<Utc>,
    has_catalog_changed: bool,
) -> Result<()> {
    let (mut tables, mut to_measure, mut rows) = (Vec::new(), Vec::new(), Vec::new());
    for inbox in inboxes {
        if inbox.parent.is_distributed() {
            if has_catalog_changed {
                rows.extend(citus::statistics::<Statistics>(session, &inbox.parent).await);
            }
            continue;
        }
        for day in inbox
            .attached()
            .filter(|day| has_catalog_changed || inbox.has_begun(day, now))
        {
            let is_measured = has_catalog_changed || day.range.contains(inbox.insert_time(now));
            let last = known.get(&day.oid).filter(|_| !is_measured);
            tables.push((day.oid, last.map(Statistics::changes)));
            to_measure.extend(is_measured.then_some(day.oid));
        }
        for filter in inbox.parent.filters() {
            tables.push((filter.oid, None));
            to_measure.extend(has_catalog_changed.then_some(filter.oid));
        }
    }
    let (tables, changes) = tables.into_iter().unzip();
    let inputs = [
        ("tables", Sql::array(tables)),
        ("changes", Sql::array(changes)),
        ("sizes", Sql::array(to_measure)),
    ];
    rows.extend(
        session
            .read_catalog::<Statistics>(sql_file!("catalog/statistics"), &inputs)
            .await?,
    );
    for row in &mut rows {
        row.bytes = row.bytes.or_else(|| known.get(&row.oid)?.bytes);
    }
    if has_catalog_changed {
        known.clear();
    }
    known.extend(rows.into_iter().map(|row| (row.oid, row)));
    Ok(())
}
