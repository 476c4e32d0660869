//! Bounds each wait for the broker, whose connection may have gone silent.

use std::time::Duration;

use tokio::time::timeout;

use crate::consumer::{BoxError, backoff::Backoff, time_limit::ANSWER_TIMEOUT};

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

/// The timeout for disconnecting from the broker, given what is left of the shutdown timeout.
pub(crate) fn for_disconnect(time_left: Duration) -> Duration {
    time_left.clamp(SHORTEST_DISCONNECT, ANSWER_TIMEOUT)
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
