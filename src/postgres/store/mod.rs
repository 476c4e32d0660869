//! The control schema `inboxd`, with a module for each table.
//!
//! Its rows are data. A name in them is compared with the catalog and never reaches a statement.

pub(crate) mod events;
pub(crate) mod inboxes;
pub(crate) mod partitions;
pub(crate) mod pause;
pub(crate) mod problems;
pub(crate) mod runs;
pub(crate) mod schema;
pub(crate) mod webhooks;

use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Part, Role, Script, Session, Sql, sql};
use crate::error::{ErrorKind, Result};

/// A session that has found the control schema complete, and acts as its owner if it can.
pub(crate) struct Store<'a> {
    session: &'a mut Session,
    role: Role,
}

/// Executes statements of these modules in one transaction.
pub(crate) async fn write(session: &mut Session, statements: Vec<Sql>) -> Result<()> {
    Store::open(session).await?.write(statements).await
}

impl Store<'_> {
    pub(crate) async fn write(&mut self, statements: Vec<Sql>) -> Result<()> {
        self.session
            .execute(&Script::transaction(self.role.clone(), statements))
            .await
    }

    /// Whether a commit with the server's usual durability returns within this time.
    pub(crate) async fn can_commit(&mut self, limit: Duration) -> Result<bool> {
        // The row lock is written to the WAL, and blocks nobody. statement_timeout does not apply
        // to an ordinary commit. Within a `do` block it does, and ends the wait with a warning.
        let write = sql!(
            "do $body$ begin
               set local synchronous_commit to default;
               perform from inboxd.runs order by id desc limit 1 for key share skip locked;
               commit;
             end $body$"
        );
        let script = Script::new(self.role.clone(), vec![Part::Standalone(write)]);
        let script = script.with_timeouts(limit, limit);
        let start = Instant::now();
        match self.session.execute(&script).await {
            Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
            _ => Ok(start.elapsed() < limit),
        }
    }

    /// Leaves out rows that inboxd cannot have written, so that they do not stop maintenance.
    async fn read<T: DeserializeOwned>(&mut self, query: Sql) -> Result<Vec<T>> {
        let query = sql!(
            "select array(select to_json(row) from ({query}) as row)",
            query
        );
        let rows: Vec<Value> = self.session.fetch_value(&self.role, query).await?;
        Ok(Vec::from_iter(
            rows.into_iter().flat_map(serde_json::from_value),
        ))
    }
}
