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

const TRANSACTION_SETTING: &str = "transaction_timeout";

/// A role's settings can change, and so can the server after a failover.
const READING_LIFETIME: Duration = Duration::from_secs(60);

/// The limits that a pool's sessions have anyway. `None` means that a limit is turned off.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerLimits {
    statement: Option<Duration>,
    idle_in_transaction: Option<Duration>,
    /// PostgreSQL has this limit since version 17.
    transaction: Option<Duration>,
}

impl ServerLimits {
    async fn read(connection: &mut PgConnection) -> sqlx::Result<Self> {
        let columns = [STATEMENT_SETTING, IDLE_SETTING, TRANSACTION_SETTING].map(|name| {
            let limit = format!("pg_catalog.current_setting('{name}', true)::interval");
            format!("coalesce((extract(epoch from {limit}) * 1000)::int, 0)")
        });
        // A simple query prepares nothing, so it works through a pooler without a transaction.
        let query = AssertSqlSafe(format!("select {}", columns.join(", ")));
        let row = connection.fetch_one(query).await?;

        let limit = |milliseconds: i32| {
            (milliseconds > 0).then(|| Duration::from_millis(milliseconds.unsigned_abs().into()))
        };
        Ok(Self {
            statement: limit(row.try_get(0)?),
            idle_in_transaction: limit(row.try_get(1)?),
            transaction: limit(row.try_get(2)?),
        })
    }

    /// A third of the other time limits. Otherwise one of those could end a lock wait first, which
    /// would look like the fault of a slow message. Half is too much, because a statement can wait
    /// twice for one row: behind another waiter, and then for the row's owner.
    pub(super) fn longest_lock_wait(self, limit: Duration) -> Duration {
        let of_server = [self.statement, self.transaction].into_iter().flatten();
        of_server.fold(limit, Duration::min) / 3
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
