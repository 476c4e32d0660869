//! Bounds each wait for the database or the broker, whose connection may have gone silent.

use std::time::Duration;

use tokio::time::timeout;

use crate::consumer::{BoxError, Error, ErrorKind, backoff::Backoff};

/// The timeout for short requests to the broker or the database, such as an ack or a BEGIN.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for connecting to the broker and subscribing.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits are capped at one year, so that adding one to the current time cannot overflow.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The pauses between the retries of a message, a connection or a dead letter.
pub(super) const DEFAULT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(200),
    longest: Duration::from_secs(10),
};

/// Even an overdue shutdown waits this long for the broker to take back the messages.
const SHORTEST_DISCONNECT: Duration = Duration::from_secs(2);

/// The server runs a statement this much longer than the consumer waits for it.
const STATEMENT_MARGIN: Duration = Duration::from_secs(1);

/// The server keeps an idle transaction this much longer than the consumer waits for it.
const IDLE_MARGIN: Duration = Duration::from_secs(5);

/// A handler was still running at the time limit of its transaction.
#[derive(Debug, thiserror::Error)]
#[error(
    "the transaction exceeded its time limit of {0:?}; make the handler faster, or raise the limit \
     with Consumer::with_timeout"
)]
pub(crate) struct TimeLimitExceeded(pub(crate) Duration);

/// The time after which the server ends a statement of a transaction that has this time limit. The
/// consumer has given up by then, so the error is always [`TimeLimitExceeded`].
pub(crate) fn for_abandoned_statement(limit: Duration) -> Duration {
    limit.saturating_add(STATEMENT_MARGIN)
}

/// The idle time after which the server ends a transaction that has this time limit. The consumer
/// has given up by then, so the server's error never uses up an attempt.
pub(crate) fn for_abandoned_transaction(limit: Duration) -> Duration {
    limit.saturating_add(ANSWER_TIMEOUT + IDLE_MARGIN)
}

/// The timeout for disconnecting from the broker, given what is left of the shutdown timeout.
pub(crate) fn for_disconnect(time_left: Duration) -> Duration {
    time_left.clamp(SHORTEST_DISCONNECT, ANSWER_TIMEOUT)
}

/// Waits for the database. After `limit` it fails with `Unavailable`, which counts as an outage.
pub(crate) async fn await_database<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match timeout(limit, request).await {
        Ok(result) => result,
        Err(_) => Err(database_timeout_error(limit)),
    }
}

pub(crate) fn database_timeout_error(limit: Duration) -> Error {
    let reason = format!(
        "PostgreSQL did not respond within {limit:?}; either the connection has gone silent, as it \
         can after a failover, or the server is overloaded or waits for a synchronous standby"
    );
    Error::new(ErrorKind::Unavailable, reason)
}

/// Waits for the broker's answer to a short request.
pub(crate) async fn await_broker<T>(
    request: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    match timeout(ANSWER_TIMEOUT, request).await {
        Ok(result) => result,
        Err(_) => Err(format!("the broker did not respond within {ANSWER_TIMEOUT:?}").into()),
    }
}
