//! The control schema `inboxd`, with a module for each table.
//!
//! Its rows are data. A name in them is compared with the catalog and never reaches a statement.

pub(crate) mod events;
pub(crate) mod inboxes;
pub(crate) mod leases;
pub(crate) mod partitions;
pub(crate) mod pause;
pub(crate) mod problems;
pub(crate) mod runs;
pub(crate) mod schema;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{DbError, Role, Script, Session, Sql};

/// A session that has found the control schema complete, and acts as its owner if it can.
pub(crate) struct Store<'a> {
    session: &'a mut Session,
    role: Role,
}

impl Store<'_> {
    /// Executes statements of these modules in one transaction.
    pub(crate) async fn write(&mut self, statements: Vec<Sql>) -> Result<(), DbError> {
        self.session
            .execute(&Script::transaction(self.role.clone(), statements))
            .await
    }

    /// Leaves out rows that inboxd cannot have written, so that they do not stop maintenance.
    async fn read<T: DeserializeOwned>(&mut self, query: Sql) -> Result<Vec<T>, DbError> {
        let rows: Vec<Value> = self.session.fetch_all(&self.role, query).await?;
        Ok(rows
            .into_iter()
            .filter_map(|row| serde_json::from_value(row).ok())
            .collect())
    }
}
