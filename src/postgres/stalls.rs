//! Reads the transactions that write to inboxes. `health/stall.rs` judges them.

use serde::Deserialize;

use super::{DbError, Role, Session, sql, sql_file};

/// A row of `sql/catalog/stalls.sql`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Writer {
    /// The oid of the table.
    pub(crate) inbox: u32,
    /// The virtual id of the transaction.
    pub(crate) id: String,
    /// Whether we may not see the state of its session.
    is_hidden: bool,
    /// What it waits for, as a sentence. `None` also if it waits for another delivery of a message.
    pub(crate) wait: Option<String>,
    /// The server's count of the inbox's rows. Sessions that commit update it about once a second.
    pub(crate) committed_rows: i64,
}

impl Writer {
    pub(crate) fn may_be_waiting(&self) -> bool {
        self.wait.is_some() || self.is_hidden
    }
}

pub(crate) async fn writers(
    session: &mut Session,
    inboxes: &[u32],
) -> Result<Vec<Writer>, DbError> {
    let inboxes = sql!("array[{inboxes}]", inboxes = inboxes.to_vec());
    let query = sql!(sql_file!("catalog/stalls"), inboxes);
    session.fetch_all(&Role::Login, query).await
}
