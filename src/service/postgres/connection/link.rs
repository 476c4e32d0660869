//! The connection to the server that underlies a session or a check.
//!
//! It ends with a Terminate message however it is dropped. Without one, the server counts the
//! session as abandoned, and with TLS it logs an error.

use std::{sync::LazyLock, time::Duration};

use futures_util::FutureExt;
use sqlx::{
    ConnectOptions, Connection, PgConnection, SqlSafeStr,
    postgres::{PgConnectOptions, PgRow},
};
use tokio::{runtime::Handle, time::timeout};
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

/// A link that is dropped during a statement waits this long for the response before it ends.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Counts the links of this process that have not ended yet.
static OPEN_LINKS: LazyLock<TaskTracker> = LazyLock::new(TaskTracker::new);

pub(super) struct Link {
    /// `None` only while the link is being dropped.
    connection: Option<PgConnection>,
    /// Whether the server may still be sending the response to a statement.
    is_busy: bool,
    _counted: TaskTrackerToken,
}

impl Link {
    pub(super) async fn open(options: &PgConnectOptions) -> sqlx::Result<Self> {
        Ok(Self {
            connection: Some(options.connect().await?),
            is_busy: false,
            _counted: OPEN_LINKS.token(),
        })
    }

    /// The major version that the server has announced.
    pub(super) fn major_version(&self) -> Option<u32> {
        Some(self.connection.as_ref()?.server_version_num()? / 10_000)
    }

    /// Sends one query string, and returns the rows of all its statements.
    pub(super) async fn fetch_all(&mut self, query: impl SqlSafeStr) -> sqlx::Result<Vec<PgRow>> {
        let connection = self.connection.as_mut().ok_or(sqlx::Error::PoolClosed)?;
        self.is_busy = true;
        let rows = sqlx::raw_sql(query).fetch_all(connection).await;
        self.is_busy = false;
        rows
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let Some(mut connection) = self.connection.take() else {
            return;
        };
        if self.is_busy
            && let Ok(runtime) = Handle::try_current()
        {
            // The server would fail to send its response to a closed socket.
            let finish = async move {
                let _ = timeout(LAST_RESPONSE_TIMEOUT, connection.ping()).await;
                terminate(connection);
            };
            OPEN_LINKS.spawn_on(finish, &runtime);
        } else {
            terminate(connection);
        }
    }
}

/// Sends Terminate and closes the socket. That needs no wait, unless the connection is broken.
fn terminate(connection: PgConnection) {
    let _ = connection.close().now_or_never();
}

/// Waits briefly for the links that are still ending. Call it before the process exits.
pub(crate) async fn wait_for_connections_to_end() {
    OPEN_LINKS.close();
    let _ = timeout(2 * LAST_RESPONSE_TIMEOUT, OPEN_LINKS.wait()).await;
}
