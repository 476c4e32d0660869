//! What the statistics say about a table's traffic, from `sql/catalog/usage.sql`.

use std::{collections::BTreeMap, time::Duration};

use serde::Deserialize;

use super::memory::{UUID_BYTES, Volume};
use crate::service::{
    error::Result,
    inbox::{Identifier, Parent},
    postgres::{Session, sql_file},
};

#[derive(Deserialize)]
pub(super) struct Usage {
    pub(super) rows: i64,
    /// Whether the columns have statistics, and the table has not doubled in size since then.
    pub(super) is_analyzed: bool,
    pub(super) table_bytes: i64,
    /// `None` without the statistics of a time column, or if those of several disagree.
    pub(super) rate: Option<Rate>,
    /// The size of a row in a new partition, with its index entries. `None` without statistics.
    pub(super) row_bytes: Option<i64>,
    /// The average width of each column that has statistics.
    pub(super) column_bytes: BTreeMap<Identifier, i64>,
    pub(super) shared_buffers_bytes: i64,
}

/// The inserts according to the statistics of one time column.
#[derive(Deserialize)]
pub(super) struct Rate {
    pub(super) column: Identifier,
    pub(super) rows_per_day: i64,
}

impl Usage {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self> {
        session.describe(sql_file!("catalog/usage"), table).await
    }

    pub(super) fn volume(&self, key: &[Identifier], retention: Duration) -> Volume {
        let days = retention.div_duration_f64(Duration::from_hours(24));
        // A column without statistics counts as a UUID.
        let width = |column| self.column_bytes.get(column).copied().unwrap_or(UUID_BYTES);
        Volume {
            per_day: match &self.rate {
                Some(rate) => rate.rows_per_day,
                // Assume that the table holds the rows of one retention period.
                None => (self.rows as f64 / days) as i64,
            },
            retention_days: days.ceil() as i64,
            key_bytes: key.iter().map(width).sum(),
        }
    }
}
