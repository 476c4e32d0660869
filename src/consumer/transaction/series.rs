//! A series of transactions on one lease, which saves the round trips of the pool.
//!
//! 1. If a message is waiting, a commit begins the next transaction, which saves another one.
//! 2. A transaction serves only messages that had arrived when it began, so that a handler's
//!    `now()` and its snapshot are never older than its message.
//! 3. A connection waits for a message outside a transaction. The server's limits for transactions
//!    do not count that time, and a pooler can give the session to another client.

use std::sync::{Arc, atomic::AtomicBool};

use sqlx::{AssertSqlSafe, Executor};
use tokio::time::Instant;

use super::{Lease, mark, send_unanswered};
use crate::consumer::{classify::Stage, error::Error, pool::PING_TIMEOUT, time_limit};

impl Lease {
    /// Lets the lease outlive its commit. After each one, call [`Lease::begin_next`].
    pub(in crate::consumer) fn into_series(mut self, has_backlog: Arc<AtomicBool>) -> Self {
        self.has_backlog = Some(has_backlog);
        self
    }

    /// Ends the transaction that a commit has begun for a message, if that message has not come.
    pub(in crate::consumer) fn end_unused_transaction(&mut self) {
        if let Ok(mut connection) = self.connection.lend()
            && self.begun_at.take().is_some()
        {
            send_unanswered(&mut connection, "rollback");
        }
    }

    /// Provides a transaction for messages of which the last has arrived at this time. This takes
    /// the place of the pool's ping, so a connection that fails here is closed.
    pub(in crate::consumer) async fn begin_next(
        mut self,
        arrived_at: Instant,
    ) -> Result<Self, Error> {
        let begin = match self.begun_at {
            Some(begun_at) if arrived_at < begun_at => return Ok(self),
            Some(_) => "rollback; begin",
            None => "begin",
        };
        let statement = AssertSqlSafe(format!("{begin}; {} {}", self.settings, mark::SET));

        self.begun_at = Some(Instant::now());
        let mut connection = self.transaction()?;
        let request = async {
            let result = connection.execute(statement).await;
            result.map_err(|error| Error::from_stage(Stage::Begin, error))
        };
        let result = time_limit::await_database(PING_TIMEOUT, request).await;
        // Either no statement is running, or the connection is closed without a rollback.
        self.is_in_use = false;
        result.inspect_err(|_| connection.close_on_drop())?;
        self.is_marked = true;
        Ok(self)
    }
}
