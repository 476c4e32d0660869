//! Reads the transactions that write to inboxes. `health/blockage_rule.rs` judges their waits.

use serde::Deserialize;

use crate::service::{
    error::Result,
    inbox::Inbox,
    postgres::{Session, Sql, sql_file},
};

/// A row of `sql/catalog/stalls.sql`.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Writer {
    /// The oid of the table.
    pub(crate) inbox: u32,
    /// The virtual id of the transaction.
    pub(crate) id: String,
    /// The transaction's session, or [`Self::PREPARED`].
    pub(crate) pid: i32,
    /// The sessions that keep the transaction from getting a lock.
    pub(crate) blockers: Vec<i32>,
    /// How long the transaction has certainly waited for its present blockers.
    pub(crate) waited_ms: u64,
    /// Whether the transaction may be stuck: it waits for I/O, or its state is hidden from us.
    pub(crate) is_in_doubt: bool,
    pub(crate) is_committing: bool,
    /// A sentence that describes the transaction's wait for a lock or a standby, if it is waiting.
    pub(crate) wait: Option<String>,
}

impl Writer {
    /// The pid of a prepared transaction, which has no session.
    pub(crate) const PREPARED: i32 = 0;
}

/// Returns the open transactions that write to these inboxes.
pub(crate) async fn writers(session: &mut Session, inboxes: &[Inbox]) -> Result<Vec<Writer>> {
    let oids: Vec<u32> = inboxes.iter().map(|inbox| inbox.parent.oid).collect();
    let tables = [("tables", Sql::array_setting(oids))];
    session
        .read_catalog(sql_file!("catalog/stalls"), &tables)
        .await
}
