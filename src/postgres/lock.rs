//! The lock that lets one run at a time work on a database. It ends with the session that holds it.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::error::{Attempt, DbError};

/// A number that nobody else uses: "inboxd" in ASCII.
const RUN_LOCK: i64 = 0x696e_626f_7864;
const PATIENCE: Duration = Duration::from_secs(600);

/// Waits until no other run works on this database. Returns `false` if `stop` comes first.
///
/// It polls, because a session that waits within a statement holds a snapshot, and a concurrent detach waits for that.
///
/// # Errors
/// If another run does not end within ten minutes.
pub(crate) async fn acquire_run_lock(
    connection: &mut PgConnection,
    stop: &CancellationToken,
) -> Result<bool, DbError> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline && !stop.is_cancelled() {
        let acquired: bool = sqlx::query_scalar("select pg_try_advisory_lock($1)")
            .bind(RUN_LOCK)
            .fetch_one(&mut *connection)
            .await
            .attempt(|| "start a run".into())?;
        if acquired {
            return Ok(true);
        }
        sleep(Duration::from_millis(200)).await;
    }
    if stop.is_cancelled() {
        return Ok(false);
    }
    Err(DbError::found(
        "start a run",
        "another run has not ended for ten minutes",
        "Look for the session with application_name = 'inboxd' in pg_stat_activity",
    ))
}
