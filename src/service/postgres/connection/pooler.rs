//! Accepts a pooler such as pgbouncer in session mode, and refuses one in transaction mode.
//!
//! In transaction mode, inboxd's settings and advisory locks would leak to other clients.

use std::time::Duration;

use sqlx::{Row, postgres::PgConnectOptions};
use tokio::time::timeout;

use super::link::Link;
use crate::service::error::{Error, Result};

/// Limits the wait for a second connection, because a pool in session mode may have none free.
const SECOND_CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Detects a pooler: it sets the time zone with `set`, so the setting's source is not `client`.
const BACKEND_QUERY: &str = "set local statement_timeout = 0; set local search_path = pg_catalog;
    select pg_backend_pid(), source = 'client' from pg_settings where name = 'TimeZone'";

/// Fails unless this connection has a backend to itself for the whole session.
pub(crate) async fn require_own_backend(
    connection: &mut Link,
    options: &PgConnectOptions,
) -> Result<()> {
    let first = query_backend(connection).await?;
    if first.is_direct {
        return Ok(());
    }

    // In transaction mode, either a second client gets our backend, or we get another one next.
    let second_client = async { query_backend(&mut Link::open(options).await?).await };
    let other = timeout(SECOND_CLIENT_TIMEOUT, second_client).await;
    let is_shared = matches!(other, Ok(Ok(other)) if other.pid == first.pid);
    if is_shared || query_backend(connection).await?.pid != first.pid {
        return Err(Error::refused(
            "a connection pooler in transaction mode is not supported",
            "Connect directly to PostgreSQL, or through a pooler in session mode",
        ));
    }
    Ok(())
}

struct ReachedBackend {
    pid: i32,
    /// Whether there is no pooler in between.
    is_direct: bool,
}

/// Returns the backend that a statement on this connection reaches now.
async fn query_backend(connection: &mut Link) -> sqlx::Result<ReachedBackend> {
    let rows = connection.fetch_all(BACKEND_QUERY).await?;
    let row = rows.first().ok_or(sqlx::Error::RowNotFound)?;
    Ok(ReachedBackend {
        pid: row.try_get(0)?,
        is_direct: row.try_get(1)?,
    })
}
