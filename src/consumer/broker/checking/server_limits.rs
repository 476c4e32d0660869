//! Chooses the time limits that the server enforces in a consumer's transactions. They follow from
//! the consumer's own limit, and from the server's settings when the consumer starts.

use std::time::Duration;

use sqlx::PgConnection;

use crate::consumer::{
    Error,
    inbox::ServerLimits,
    time_limit::{self, IDLE_SETTING, STATEMENT_SETTING},
};

const LIMIT_QUERY: &str =
    "select nullif(setting::int, 0) from pg_catalog.pg_settings where name = $1";

/// Returns the limits for a consumer whose own time limit is `timeout`:
///
/// 1. The lock timeout is at most half of the other time limits. Otherwise one of those could end a
///    lock wait first, which would look like the fault of a slow message.
/// 2. The server ends a statement that the consumer has abandoned, and a transaction likewise. That
///    releases their locks. If the server has a lower limit for either, it stays in effect.
pub(super) async fn choose(
    timeout: Duration,
    connection: &mut PgConnection,
) -> Result<ServerLimits, Error> {
    let statement_timeout = read_limit(connection, STATEMENT_SETTING).await?;
    let idle_timeout = read_limit(connection, IDLE_SETTING).await?;

    let statement = time_limit::for_abandoned_statement(timeout);
    let idle = time_limit::for_abandoned_transaction(timeout);
    Ok(ServerLimits {
        lock: Some(timeout.min(statement_timeout) / 2),
        statement: unless_lower(statement, statement_timeout),
        idle_in_transaction: unless_lower(idle, idle_timeout),
    })
}

/// Returns `ours`, unless the present limit is lower. That may be our own, which the transaction of
/// this check has set, so both are compared as the server stores them.
fn unless_lower(ours: Duration, present: Duration) -> Option<Duration> {
    (time_limit::to_milliseconds(ours) <= time_limit::to_milliseconds(present)).then_some(ours)
}

/// Reads a time limit of the session. Returns [`Duration::MAX`] if the limit is turned off.
async fn read_limit(connection: &mut PgConnection, name: &str) -> Result<Duration, Error> {
    let limit_ms: Option<i32> = sqlx::query_scalar(LIMIT_QUERY)
        .bind(name)
        .persistent(false)
        .fetch_one(connection)
        .await
        .map_err(Error::from_own_statement)?;
    Ok(match limit_ms {
        Some(limit_ms) => Duration::from_millis(limit_ms.unsigned_abs().into()),
        None => Duration::MAX,
    })
}
