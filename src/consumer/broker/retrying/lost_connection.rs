//! Finds out why a transaction has lost its connection, by querying the database on another one.

use std::{io, time::Duration};

use sqlx::{PgPool, Row};

use crate::consumer::{
    Error, ErrorKind,
    error::SESSION_TIMEOUT_REMEDY,
    pool::PooledConnection,
    time_limit::{self, ANSWER_TIMEOUT, TimeLimitExceeded},
};

/// The shortest time limit after which the server ends a session, in milliseconds. It is null if
/// there is no limit.
const SESSION_LIMIT_QUERY: &str = "select min(nullif(setting::int, 0)) from pg_catalog.pg_settings \
    where name in ('idle_in_transaction_session_timeout', 'transaction_timeout')";

/// Corrects the error of a transaction that has lost its connection after running for `duration`.
///
/// 1. If the database does not answer, it is an outage, and the loss does not count against the
///    message.
/// 2. If a Unix socket was closed without a reason after the server's time limit, the handler was
///    too slow. The server does send its reason. But a write to a closed Unix socket fails at once,
///    and sqlx then reads nothing more. A postponement, and a commit that may have succeeded, are
///    never blamed on the handler.
/// 3. Otherwise the error keeps its kind.
pub(crate) async fn diagnose(pool: &PgPool, error: Error, duration: Duration) -> Error {
    let mut error = explain_time_limit(error);
    let Ok(limit) = time_limit::await_database(ANSWER_TIMEOUT, read_session_limit(pool)).await
    else {
        error.is_connection_lost = false;
        return error;
    };

    let may_have_missed_reason = uses_unix_socket(pool) && is_unexplained_loss(&error);
    match limit {
        Some(limit) if may_have_missed_reason && duration >= limit => {
            let reason = format!(
                "PostgreSQL ended the session after {limit:?}, which is the limit set by \
                 idle_in_transaction_session_timeout or transaction_timeout; \
                 {SESSION_TIMEOUT_REMEDY}"
            );
            Error::new(ErrorKind::TimedOut, reason)
        }
        Some(_) | None => error,
    }
}

/// Rewords and logs the error of a handler that has run out of time, because the handler may only
/// have been waiting for its connection.
fn explain_time_limit(error: Error) -> Error {
    let Some(TimeLimitExceeded(limit)) = error.find() else {
        return error;
    };
    let reason = format!(
        "the transaction exceeded its time limit of {limit:?}, and PostgreSQL did not confirm the \
         rollback; either the connection has gone silent, as it can after a failover, or a \
         statement needs more time than Consumer::with_timeout allows"
    );
    let mut explained = Error::new(error.kind, reason);
    explained.is_connection_lost = true;
    log_abandoned(&explained);
    explained
}

/// Logs a transaction that got no answer. The status may never show this error, because the retry
/// on a new connection can succeed at once.
pub(crate) fn log_abandoned(error: &Error) {
    tracing::warn!(%error, "abandoned a transaction that PostgreSQL did not answer");
}

/// Whether the error reports only the lost connection, and the transaction cannot have committed.
fn is_unexplained_loss(error: &Error) -> bool {
    let is_broken_pipe =
        matches!(error.find(), Some(sqlx::Error::Io(io)) if io.kind() == io::ErrorKind::BrokenPipe);
    // Only a write fails with a broken pipe, so the server has not received the COMMIT.
    let is_unsent_commit = error.kind == ErrorKind::CommitUnknown && is_broken_pipe;
    (error.kind == ErrorKind::Unavailable || is_unsent_commit) && !error.is_from_server()
}

async fn read_session_limit(pool: &PgPool) -> Result<Option<Duration>, Error> {
    let mut connection = PooledConnection::acquire(pool)
        .await
        .map_err(Error::from_own_statement)?;
    // A simple query prepares nothing, so it works through a pooler without a transaction.
    let row = sqlx::raw_sql(SESSION_LIMIT_QUERY)
        .fetch_one(&mut *connection)
        .await;
    let limit_ms: Option<i32> = row
        .and_then(|row| row.try_get(0))
        .map_err(Error::from_own_statement)?;
    Ok(limit_ms.map(|limit_ms| Duration::from_millis(limit_ms.unsigned_abs().into())))
}

fn uses_unix_socket(pool: &PgPool) -> bool {
    let options = pool.connect_options();
    // As in libpq, a host that begins with a slash is the folder of a socket.
    options.get_socket().is_some() || options.get_host().starts_with('/')
}
