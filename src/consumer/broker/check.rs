//! Checks the inbox before the consumer subscribes, so that wrong settings cost no delivery, and
//! keeps a consumer of another name from skipping this one's messages as duplicates.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::sleep;

use super::{ANSWER_TIMEOUT, Consumer, attempt::in_time, health::Problem};
use crate::consumer::{Error, ErrorKind, backoff::Backoff, kind::Blame};

const TAKE_INBOX: &str = include_str!("../../../sql/consumer/take_inbox.sql");
const STATEMENT_TIMEOUT: &str =
    "select setting::int from pg_catalog.pg_settings where name = 'statement_timeout'";

/// How often a running consumer checks the database, and renews its mark on the inbox.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Consumer {
    /// Waits until the database is reachable, and checks the inbox's key, columns and privileges.
    pub(super) async fn wait_for_inbox(&mut self) -> Result<(), Error> {
        for failures in 1.. {
            let Err(error) = self.check_inbox().await else {
                break;
            };
            if error.kind != ErrorKind::Unavailable && error.kind.blame() != Blame::Nobody {
                return Err(error);
            }
            self.health.pause(Problem::Database, error);
            sleep(Backoff::DEFAULT.after(failures)).await;
        }
        self.health.resume(Problem::Database);
        Ok(())
    }

    async fn check_inbox(&mut self) -> Result<(), Error> {
        let mut lease = self.begin().await?;
        let connection = &mut *lease.share().lend()?;
        let check = async {
            let table = self.inbox.read_table(connection).await?;
            let mut names: Vec<_> = self.columns.iter().map(|(name, _)| &**name).collect();
            let column = self.name_column.as_deref().unwrap_or("consumer");
            let has_column = self.name_column.is_some() || table.has_in_key(column);
            names.extend(has_column.then_some(column));
            let insert = table.plan(&self.inbox, names)?;
            self.is_alone = !insert.takes_in_key(connection, column, &self.name).await?;
            self.name_column = has_column.then(|| column.to_owned());
            // Lock waits must time out first, or they would look like the fault of a slow message.
            let query = sqlx::query_scalar::<_, i32>(STATEMENT_TIMEOUT).persistent(false);
            let limit = match query.fetch_one(&mut *connection).await?.unsigned_abs() {
                0 => self.timeout,
                milliseconds => Duration::from_millis(milliseconds.into()).min(self.timeout),
            };
            self.inbox.lock_timeout = self.inbox.lock_timeout.min(limit / 2);
            self.take_inbox(connection).await
        };
        in_time(ANSWER_TIMEOUT, check).await
    }

    /// Checks the database for as long as the consumer runs, so that an idle one reports an outage
    /// too. Returns the error that must end the run.
    pub(super) async fn watch_database(&self) -> Error {
        loop {
            sleep(CHECK_INTERVAL).await;
            let check = async {
                let mut lease = self.begin().await?;
                in_time(ANSWER_TIMEOUT, self.take_inbox(&mut *lease.share().lend()?)).await
            };
            match check.await {
                Err(error) if error.kind == ErrorKind::Misconfigured => return error,
                // If the pool is full, the check has only waited behind handlers that work.
                Err(error) if self.pool.size() < self.pool.options().get_max_connections() => {
                    self.health.pause(Problem::Database, error);
                }
                _ => self.health.resume(Problem::Database),
            }
        }
    }

    /// Fails if the inbox cannot tell consumers apart, and one of another name is using it.
    async fn take_inbox(&self, connection: &mut PgConnection) -> Result<(), Error> {
        if !self.is_alone || self.has_own_ids {
            return Ok(());
        }
        let (inbox, name) = (&*self.inbox.label, &self.name);
        let query = sqlx::query_scalar::<_, Option<i32>>(TAKE_INBOX).persistent(false);
        let Some(session) = query.bind(inbox).bind(name).fetch_one(connection).await? else {
            return Ok(());
        };
        Err(Error::misconfigured(format!(
            "a consumer with another name than {name:?} uses {inbox} (session {session}), and each \
             would skip the other's messages as duplicates. If they never get the same message, \
             give both one name. Otherwise give the new one its own inbox, or use \
             Consumer::with_own_ids for it. Its earlier messages then count as new"
        )))
    }
}
