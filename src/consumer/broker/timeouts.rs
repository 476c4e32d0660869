//! Bounds each wait for the database or the broker, whose connection may have gone silent.

use std::time::Duration;

use sqlx::PgPool;
use tokio::time::timeout;

use crate::consumer::{BoxError, Error, ErrorKind, Inbox, transaction::Lease};

/// The timeout for short requests to the broker or the database, such as an ack or a BEGIN.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for connecting to the broker and subscribing.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Begins a transaction. The wait for a connection has the pool's own limit.
pub(super) async fn begin(inbox: &Inbox, pool: &PgPool) -> Result<Lease, Error> {
    let acquire_timeout = pool.options().get_acquire_timeout();
    let limit = acquire_timeout.saturating_add(ANSWER_TIMEOUT);
    await_database(limit, inbox.begin(pool)).await
}

/// Waits for the database, and reports an outage after `limit`.
pub(super) async fn await_database<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match timeout(limit, request).await {
        Ok(result) => result,
        Err(_) => Err(silent_database()),
    }
}

pub(super) fn silent_database() -> Error {
    Error::new(ErrorKind::Unavailable, "it did not answer in time")
}

/// Waits for the broker's answer to a short request.
pub(super) async fn await_broker<T>(
    request: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    timeout(ANSWER_TIMEOUT, request).await?
}
