//! Waits for the transactions that may still run the previous version of the guard function.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Guard;
use crate::service::{
    error::{Error, ErrorKind, Result},
    postgres::{Session, sql_file},
};

/// After this time the step fails. The next run waits for the same transactions, not newer ones.
const MAX_WAIT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A row of `sql/catalog/writers.sql`.
#[derive(Deserialize)]
struct Lock {
    id: String,
    is_prepared: bool,
    is_writer: bool,
    is_active: bool,
}

impl Guard {
    pub(crate) async fn wait_for_writers(&mut self, session: &mut Session) -> Result<()> {
        let old = self.old_transactions(session).await?;
        self.wait_for(session, old, |lock| lock.is_writer).await?;
        // `prepare transaction` changes a transaction's id here, so also wait for prepared ones.
        let prepared = self.transactions(session, |lock| lock.is_prepared).await?;
        self.wait_for(session, prepared, |lock| lock.is_writer)
            .await
    }

    pub(crate) async fn wait_for_active_sessions(&mut self, session: &mut Session) -> Result<()> {
        let old = self.old_transactions(session).await?;
        self.wait_for(session, old, |lock| lock.is_active).await
    }

    /// Returns the transactions that may use the old guard. They are listed once per guard change.
    async fn old_transactions(&mut self, session: &mut Session) -> Result<BTreeSet<String>> {
        if self.state.old_transactions.is_none() {
            self.state.old_transactions = Some(self.transactions(session, |_| true).await?);
            session
                .execute_as(&self.parent.owner, vec![self.comment()])
                .await?;
        }
        Ok(self.state.old_transactions.clone().unwrap_or_default())
    }

    async fn wait_for(
        &self,
        session: &mut Session,
        ids: BTreeSet<String>,
        matters: fn(&Lock) -> bool,
    ) -> Result<()> {
        let deadline = Instant::now() + MAX_WAIT;
        while !ids.is_empty() && !ids.is_disjoint(&self.transactions(session, matters).await?) {
            if Instant::now() > deadline {
                let message = "a transaction that uses the inbox is still open";
                return Err(
                    Error::new(ErrorKind::Busy, message).with_hint("The next run tries again")
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn transactions(
        &self,
        session: &mut Session,
        matters: fn(&Lock) -> bool,
    ) -> Result<BTreeSet<String>> {
        let table = [("table", self.parent.oid.to_string())];
        let mut locks = session
            .read_catalog(sql_file!("catalog/writers"), &table)
            .await?;
        locks.retain(matters);
        Ok(locks.into_iter().map(|lock| lock.id).collect())
    }
}
