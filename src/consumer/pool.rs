//! Takes connections from the pool and returns them. sqlx pings a connection on both occasions, and
//! this module limits those waits, so that a silent connection soon makes room for a new one.

use std::{
    ops::{Deref, DerefMut},
    time::Duration,
};

use sqlx::{PgConnection, PgPool, Postgres, pool::PoolConnection};
use tokio::{runtime::Handle, time::timeout};

/// A connection that does not answer the pool's ping in this time is closed.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection of the pool. After a drop, it is back there or closed within [`PING_TIMEOUT`].
#[derive(Debug)]
pub(super) struct PooledConnection {
    connection: PoolConnection<Postgres>,
    is_reusable: bool,
}

impl PooledConnection {
    /// Waits for a connection, for at most the pool's `acquire_timeout`.
    pub(super) async fn acquire(pool: &PgPool) -> sqlx::Result<Self> {
        let limit = pool.options().get_acquire_timeout();
        // The box keeps this large future out of the future of every transaction.
        let connection = timeout(limit, Box::pin(skip_silent_connections(pool)))
            .await
            .unwrap_or(Err(sqlx::Error::PoolTimedOut))?;
        Ok(Self {
            connection,
            is_reusable: true,
        })
    }

    pub(super) fn close_on_drop(&mut self) {
        self.is_reusable = false;
    }
}

/// Acquires a connection. sqlx alone would spend the whole `acquire_timeout` on the first idle
/// connection that is silent. Cancelling its ping closes that connection.
async fn skip_silent_connections(pool: &PgPool) -> sqlx::Result<PoolConnection<Postgres>> {
    while pool.num_idle() > 0 {
        if let Ok(result) = timeout(PING_TIMEOUT, pool.acquire()).await {
            return result;
        }
    }
    pool.acquire().await
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        if !self.is_reusable {
            self.connection.close_on_drop();
        } else if let Ok(runtime) = Handle::try_current() {
            // sqlx would spawn the same future without a limit, so a silent connection would keep
            // its place in the pool for ever. Cancelling the future closes the connection. The
            // method is hidden from sqlx's documentation, so check it when you upgrade sqlx.
            let returning = self.connection.return_to_pool();
            runtime.spawn(async move { timeout(PING_TIMEOUT, returning).await });
        }
    }
}

impl Deref for PooledConnection {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.connection
    }
}

impl DerefMut for PooledConnection {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.connection
    }
}
