//! Accepts a pooler such as pgbouncer in session mode, and refuses one in transaction mode.
//!
//! In transaction mode, inboxd's settings and advisory locks would leak to other clients.

use std::time::Duration;

use sqlx::{ConnectOptions, PgConnection, Row, postgres::PgConnectOptions};
use tokio::time::timeout;

use crate::service::error::{Error, Result};

/// Limits the wait for a second connection, because a pool in session mode may have none free.
const SECOND_CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Detects a pooler: it sets the time zone with `set`, so the setting's source is not `client`.
const BACKEND: &str = "set local statement_timeout = 0; set local search_path = pg_catalog;
    select pg_backend_pid(), source = 'client' from pg_settings where name = 'TimeZone'";

pub(crate) async fn require_own_backend(
    connection: &mut PgConnection,
    options: &PgConnectOptions,
) -> Result<()> {
    let (first, is_direct) = backend(connection).await?;
    if is_direct {
        return Ok(());
    }
    // In transaction mode, either a second client gets our backend, or we get another one next.
    let second_client = async { backend(&mut options.connect().await?).await };
    let other = timeout(SECOND_CLIENT_TIMEOUT, second_client).await;
    let is_shared = matches!(other, Ok(Ok((pid, _))) if pid == first);
    if is_shared || backend(connection).await?.0 != first {
        return Err(Error::refused(
            "a pooler in transaction mode is not supported",
            "Connect directly, or through a pooler in session mode",
        ));
    }
    Ok(())
}

/// Returns the backend's pid, and `true` if there is no pooler in between.
async fn backend(connection: &mut PgConnection) -> sqlx::Result<(i32, bool)> {
    let row = sqlx::raw_sql(BACKEND).fetch_one(connection).await?;
    Ok((row.try_get(0)?, row.try_get(1)?))
}
