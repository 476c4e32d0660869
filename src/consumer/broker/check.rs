//! Checks the inbox before the consumer subscribes, so that wrong settings cost no delivery, and
//! keeps a consumer of another name from skipping this one's messages as duplicates.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::sleep;

use super::{ANSWER_TIMEOUT, Consumer, attempt::in_time, health::Problem};
use crate::consumer::{Error, ErrorKind, backoff::Backoff, kind::Blame};

const TAKE_INBOX: &str = include_str!("../../../sql/consumer/take_inbox.sql");
const MAY_REGISTER: &str = include_str!("../../../sql/consumer/may_register.sql");
const REGISTER: &str = "insert into inboxd.consumers values ($1, $2) on conflict do nothing";
const OTHER_NAME: &str = "select name from inboxd.consumers where inbox = $1 and name <> $2";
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
        let check = async {
            let mut transaction = lease.share().lend()?;
            let connection = &mut *transaction;
            let table = self.inbox.read_table(connection).await?;
            let mut names: Vec<_> = self.columns.iter().map(|(name, _)| &**name).collect();
            let column = self.name_column.as_deref().unwrap_or("consumer");
            let has_column = self.name_column.is_some() || table.has_in_key(column);
            names.extend(has_column.then_some(column));
            let insert = table.plan(&self.inbox, names)?;
            let is_in_key = insert.takes_in_key(connection, column, &self.name).await?;
            self.is_alone = !is_in_key && !self.has_own_ids;
            self.name_column = has_column.then(|| column.to_owned());
            // Lock waits must time out first, or they would look like the fault of a slow message.
            let query = sqlx::query_scalar::<_, i32>(STATEMENT_TIMEOUT).persistent(false);
            let limit = match query.fetch_one(&mut *connection).await?.unsigned_abs() {
                0 => self.timeout,
                milliseconds => Duration::from_millis(milliseconds.into()).min(self.timeout),
            };
            self.inbox.lock_timeout = self.inbox.lock_timeout.min(limit / 2);
            self.register(connection).await?;
            self.take_inbox(connection).await?;
            drop(transaction);
            lease.commit().await
        };
        match in_time(ANSWER_TIMEOUT, check).await {
            // This closes a read-only connection, so that the next attempt can reach a primary.
            Err(error) => Err(lease.abort(error).await),
            passed => passed,
        }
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

    /// Stores the name of an inbox's only consumer, and fails if another is stored already. That
    /// needs the schema `inboxd`, so [`Consumer::take_inbox`] checks the sessions too.
    async fn register(&self, connection: &mut PgConnection) -> Result<(), Error> {
        let may_register = sqlx::query_scalar::<_, bool>(MAY_REGISTER).persistent(false);
        if !self.is_alone || !may_register.fetch_one(&mut *connection).await? {
            return Ok(());
        }
        let (inbox, name) = (&*self.inbox.label, &self.name);
        let query = |sql| {
            sqlx::query_scalar::<_, String>(sql)
                .bind(inbox)
                .bind(name)
                .persistent(false)
        };
        query(REGISTER).fetch_optional(&mut *connection).await?;
        query(OTHER_NAME)
            .fetch_optional(connection)
            .await?
            .map_or(Ok(()), |other| {
                Err(self.refusal(format!(
                    "{other:?} (to rename it, delete its row in inboxd.consumers)"
                )))
            })
    }

    /// Fails if the inbox cannot tell consumers apart, and one of another name is connected.
    async fn take_inbox(&self, connection: &mut PgConnection) -> Result<(), Error> {
        if !self.is_alone {
            return Ok(());
        }
        let query = sqlx::query_scalar::<_, Option<i32>>(TAKE_INBOX).persistent(false);
        let session = query
            .bind(&*self.inbox.label)
            .bind(&self.name)
            .fetch_one(connection)
            .await?;
        session.map_or(Ok(()), |session| {
            Err(self.refusal(format!("in session {session}")))
        })
    }

    fn refusal(&self, other: String) -> Error {
        Error::misconfigured(format!(
            "{:?} cannot share {} with the consumer {other}, because each would skip the other's \
             messages as duplicates. Give the service that has not used this inbox before its own \
             inbox, or Consumer::with_own_ids. An inbox with a column `consumer` in its key serves \
             both. If they never get the same message, give both one name",
            self.name, self.inbox.label
        ))
    }
}
