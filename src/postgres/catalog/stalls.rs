//! Reads the transactions that write to inboxes. `health/stall.rs` judges them.

use serde::Deserialize;

use crate::{
    error::Result,
    postgres::{Session, Sql, sql_file},
};

/// A row of `sql/catalog/stalls.sql`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Writer {
    /// The oid of the table.
    pub(crate) inbox: u32,
    /// The virtual id of the transaction.
    pub(crate) id: String,
    /// Whether it waits for the disk, or we may not see the state of its session.
    is_in_doubt: bool,
    pub(crate) is_committing: bool,
    /// Its wait for a lock or a standby, as a sentence. `None` also for a duplicate that waits for
    /// its first delivery.
    pub(crate) wait: Option<String>,
    /// The server's count of the inbox's rows. Sessions that commit update it about once a second.
    pub(crate) committed_rows: i64,
}

impl Writer {
    pub(crate) fn may_be_waiting(&self) -> bool {
        self.wait.is_some() || self.is_in_doubt
    }
}

pub(crate) async fn writers(session: &mut Session, inboxes: &[u32]) -> Result<Vec<Writer>> {
    let tables = [("tables", Sql::array(inboxes.to_vec()))];
    session
        .read_catalog(sql_file!("catalog/stalls"), &tables)
        .await
}
