//! The time limit of a transaction. The client gives up first, and the server a little later, which
//! releases the transaction's locks even if its connection has gone silent.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{causes::BoxError, classify::Stage, error::Error, kind::ErrorKind};

pub(super) const DEFAULT_LIMIT: Duration = Duration::from_secs(60);

/// The timeout for short requests to the broker or the database, such as an ack or a BEGIN.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The server runs a statement this much longer than the client waits for it.
const STATEMENT_MARGIN: Duration = Duration::from_secs(1);

/// The server keeps an idle transaction this much longer than the client waits for it.
const IDLE_MARGIN: Duration = Duration::from_secs(5);

pub(super) const STATEMENT_SETTING: &str = "statement_timeout";
pub(super) const IDLE_SETTING: &str = "idle_in_transaction_session_timeout";

/// A handler was still running at the time limit of its transaction.
#[derive(Debug, thiserror::Error)]
#[error(
    "the transaction exceeded its time limit of {0:?}; make the handler faster, or raise the limit \
     with Consumer::with_timeout or Inbox::with_timeout"
)]
pub(super) struct TimeLimitExceeded(pub(super) Duration);

/// The time limit of a transaction that has begun. Its claim and all its handlers share it.
#[derive(Clone, Copy)]
pub(super) struct TimeLimit {
    limit: Duration,
    pub(super) started_at: Instant,
}

impl TimeLimit {
    pub(super) fn start(limit: Duration) -> Self {
        Self {
            limit,
            started_at: Instant::now(),
        }
    }

    /// Fails as an outage if the claim has used up the time, so that no handler is blamed for that.
    pub(super) fn check_after_claim(self) -> Result<(), Error> {
        if self.started_at.elapsed() >= self.limit {
            return Err(database_timeout_error(self.limit));
        }
        Ok(())
    }

    /// Waits for a handler, and classifies its error. Cancels it at the limit.
    pub(super) async fn await_handler<T, E: Into<BoxError>>(
        self,
        handling: impl Future<Output = Result<T, E>>,
    ) -> Result<T, Error> {
        let time_left = self.limit.saturating_sub(self.started_at.elapsed());
        match timeout(time_left, handling).await {
            Ok(result) => result.map_err(|error| Error::from_stage(Stage::Handler, error)),
            Err(_) => Err(Error::new(
                ErrorKind::TimedOut,
                TimeLimitExceeded(self.limit),
            )),
        }
    }
}

/// How long the client waits for a whole transaction that has this time limit. The handlers are
/// cancelled earlier, so only a database that does not answer takes this long.
pub(super) fn for_silent_database(limit: Duration) -> Duration {
    limit.saturating_add(ANSWER_TIMEOUT)
}

/// The time after which the server ends a statement of a transaction that has this time limit. The
/// client has given up by then, so the error is always [`TimeLimitExceeded`].
pub(super) fn for_abandoned_statement(limit: Duration) -> Duration {
    limit.saturating_add(STATEMENT_MARGIN)
}

/// The idle time after which the server ends a transaction that has this time limit. The client
/// has given up by then, so the server's error never uses up an attempt.
pub(super) fn for_abandoned_transaction(limit: Duration) -> Duration {
    for_silent_database(limit).saturating_add(IDLE_MARGIN)
}

/// The statement that limits a transaction which only waits for its rollback. It holds no lock, so
/// a lower limit of the session need not stay.
pub(super) fn empty_transaction_sql() -> String {
    setting_sql(IDLE_SETTING, for_abandoned_transaction(Duration::ZERO))
}

/// Sets one of the server's timeouts for the current transaction.
pub(super) fn setting_sql(name: &str, timeout: Duration) -> String {
    // A value of 0 would disable the timeout, and PostgreSQL accepts none above `i32::MAX`.
    let milliseconds = timeout.as_millis().clamp(1, i32::MAX as u128);
    format!("set local {name} = {milliseconds};")
}

/// Waits for the database. After `limit` it fails with `Unavailable`, which counts as an outage.
pub(super) async fn await_database<T>(
    limit: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match timeout(limit, request).await {
        Ok(result) => result,
        Err(_) => Err(database_timeout_error(limit)),
    }
}

pub(super) fn database_timeout_error(limit: Duration) -> Error {
    let reason = format!(
        "PostgreSQL did not respond within {limit:?}; either the connection has gone silent, as it \
         can after a failover, or the server is overloaded or waits for a synchronous standby"
    );
    Error::new(ErrorKind::Unavailable, reason)
}
