//! The time limits that the server enforces in the library's transactions. They follow from the
//! client's own limit, and from the settings of the pool's sessions.

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use sqlx::{AssertSqlSafe, Executor, PgConnection, PgPool, Row, postgres::PgConnectOptions};
use tokio::time::Instant;

use super::{
    lock,
    time_limit::{self, IDLE_SETTING, STATEMENT_SETTING},
};

/// A role's settings can change, and so can the server after a failover.
const READING_LIFETIME: Duration = Duration::from_secs(60);

/// The limits that a pool's sessions have anyway. `None` means that a limit is turned off.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerLimits {
    statement: Option<Duration>,
    idle_in_transaction: Option<Duration>,
}

impl ServerLimits {
    async fn read(connection: &mut PgConnection) -> sqlx::Result<Self> {
        let [statement, idle] = [STATEMENT_SETTING, IDLE_SETTING].map(|name| {
            let limit = format!("pg_catalog.current_setting('{name}')::interval");
            format!("(extract(epoch from {limit}) * 1000)::int")
        });
        // A simple query prepares nothing, so it works through a pooler without a transaction.
        let query = AssertSqlSafe(format!("select {statement}, {idle}"));
        let row = connection.fetch_one(query).await?;

        let limit = |milliseconds: i32| {
            (milliseconds > 0).then(|| Duration::from_millis(milliseconds.unsigned_abs().into()))
        };
        Ok(Self {
            statement: limit(row.try_get(0)?),
            idle_in_transaction: limit(row.try_get(1)?),
        })
    }

    /// Half of the other time limits. Otherwise one of those could end a lock wait first, which
    /// would look like the fault of a slow message.
    pub(super) fn longest_lock_wait(self, limit: Duration) -> Duration {
        limit.min(self.statement.unwrap_or(limit)) / 2
    }

    /// The statements that make the server end a statement or a transaction that the client has
    /// abandoned at `limit`, which releases its locks. A lower limit of the session stays.
    pub(super) fn sql(self, limit: Duration) -> String {
        let statement = time_limit::for_abandoned_statement(limit);
        let idle = time_limit::for_abandoned_transaction(limit);
        [
            (STATEMENT_SETTING, statement, self.statement),
            (IDLE_SETTING, idle, self.idle_in_transaction),
        ]
        .into_iter()
        .filter(|(_, ours, of_session)| of_session.is_none_or(|theirs| *ours <= theirs))
        .map(|(name, ours, _)| time_limit::setting_sql(name, ours))
        .collect()
    }
}

/// The limits of each pool that an inbox has recently used. Comparing them on the server, in every
/// transaction, would slow it down.
#[derive(Debug, Default)]
pub(super) struct LimitsOfPools(Mutex<Vec<Reading>>);

#[derive(Debug)]
struct Reading {
    /// The clones of a pool share its options, and no other pool does.
    pool: Weak<PgConnectOptions>,
    limits: ServerLimits,
    expires_at: Instant,
}

impl LimitsOfPools {
    /// `connection` must belong to `pool`, and have no open transaction.
    pub(super) async fn get_or_read(
        &self,
        pool: &PgPool,
        connection: &mut PgConnection,
    ) -> sqlx::Result<ServerLimits> {
        let (pool, now) = (Arc::downgrade(&pool.connect_options()), Instant::now());
        let is_current = |it: &&Reading| it.pool.ptr_eq(&pool) && now < it.expires_at;
        if let Some(reading) = lock(&self.0).iter().find(is_current) {
            return Ok(reading.limits);
        }

        let limits = ServerLimits::read(connection).await?;
        let mut readings = lock(&self.0);
        readings.retain(|it| now < it.expires_at);
        readings.push(Reading {
            pool,
            limits,
            expires_at: now + READING_LIFETIME,
        });
        Ok(limits)
    }
}
