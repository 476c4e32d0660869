//! Waits for the transactions that may still use an older guard.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::Guard;
use crate::postgres::{DbError, ErrorKind, Script, Session, sql, sql_file};

/// The next run goes on waiting for the same transactions, and not for newer ones.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
struct Writer {
    id: String,
    is_prepared: bool,
}

impl Guard {
    pub(super) async fn wait_for_old_writers(
        &mut self,
        session: &mut Session,
    ) -> Result<(), DbError> {
        if self.state.old_writers.is_none() {
            let writers = self.writers(session).await?;
            self.state.old_writers = Some(writers.into_iter().map(|writer| writer.id).collect());
            session
                .execute(&Script::transaction(self.role(), vec![self.comment()]))
                .await?;
        }
        let deadline = Instant::now() + PATIENCE;
        self.wait_for(
            session,
            self.state.old_writers.clone().unwrap_or_default(),
            deadline,
        )
        .await?;
        // `prepare transaction` changes the id of a transaction.
        let prepared = self
            .writers(session)
            .await?
            .into_iter()
            .filter(|writer| writer.is_prepared);
        let prepared = prepared.map(|writer| writer.id).collect();
        self.wait_for(session, prepared, deadline).await
    }

    async fn wait_for(
        &self,
        session: &mut Session,
        ids: Vec<String>,
        deadline: Instant,
    ) -> Result<(), DbError> {
        while !ids.is_empty()
            && self
                .writers(session)
                .await?
                .iter()
                .any(|writer| ids.contains(&writer.id))
        {
            if Instant::now() > deadline {
                let message = "a transaction that inserted messages is still open";
                return Err(
                    DbError::new(ErrorKind::Busy, message).with_hint("The next run tries again")
                );
            }
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn writers(&self, session: &mut Session) -> Result<Vec<Writer>, DbError> {
        let query = sql!(
            sql_file!("catalog/writers"),
            inbox = self.table.name.quoted()
        );
        session.fetch_all(&self.role(), query).await
    }
}
