//! The control schema `inboxd`, with a module for each table.
//!
//! Its rows are untrusted: a name read from them is compared with the catalog, never used in DDL.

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
use crate::service::error::{ErrorKind, Result};

/// Access to a complete, current control schema. Statements run as its owner if possible.
pub(crate) struct Store<'a> {
    session: &'a mut Session,
    role: Role,
}

pub(crate) async fn write(session: &mut Session, statements: Vec<Sql>) -> Result<()> {
    Store::open(session).await?.write(statements).await
}

impl Store<'_> {
    pub(crate) async fn write(&mut self, statements: Vec<Sql>) -> Result<()> {
        self.session
            .execute(&Script::transaction(self.role.clone(), statements))
            .await
    }

    /// Tests whether a commit with the default `synchronous_commit` finishes within `limit`.
    pub(crate) async fn can_commit(&mut self, limit: Duration) -> Result<bool> {
        // The row lock gives the commit WAL to flush, and blocks nobody. `statement_timeout` ends
        // the wait of a commit only inside a `do` block, and then with a warning, not an error.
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

    /// Returns a query's rows. Malformed rows are skipped, so that they cannot stop maintenance.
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
