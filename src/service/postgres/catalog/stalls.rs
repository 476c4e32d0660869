//! Reads the transactions that write to inboxes. `health/stall.rs` decides if inserts are stuck.

use serde::Deserialize;

use crate::service::{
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
    /// Whether the transaction may be stuck: it waits for I/O, or its state is hidden from us.
    is_in_doubt: bool,
    pub(crate) is_committing: bool,
    /// A sentence that describes the transaction's wait for a lock or a standby. `None` if it is
    /// not waiting, or only waits for another delivery of the same message.
    pub(crate) wait: Option<String>,
    /// The inbox's live rows, from the server's statistics. Commits show after about a second.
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
