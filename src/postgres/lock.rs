//! Our advisory locks. The run lock lets one run at a time work on a database.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{DbError, Role, Session, sql};

/// "inboxd" in ASCII.
pub(super) const RUN_LOCK: i64 = 0x696e_626f_7864;

/// Orders a new pause and the transaction that drops a partition.
pub(super) const PAUSE_LOCK: i64 = RUN_LOCK + 1;

/// "inbx" in ASCII: the first key of the lock that shows that a replica is connected.
pub(super) const REPLICA_LOCKS: i32 = 0x696e_6278;

/// The first key of the lock under which a guard's sequence is raised.
pub(super) const SEQUENCE_LOCKS: i32 = REPLICA_LOCKS + 1;

const MAX_WAIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until no other run works on this database. Returns `false` if `stop` comes first.
///
/// It polls, because a concurrent detach would wait for the snapshot of a waiting statement. The
/// lock ends with the session, which the server ends if it does not hear from us for a minute.
pub(crate) async fn acquire_run_lock(
    session: &mut Session,
    stop: &CancellationToken,
) -> Result<bool, DbError> {
    let deadline = Instant::now() + MAX_WAIT;
    let try_lock = sql!(
        "select pg_try_advisory_lock({RUN_LOCK})
         from set_config('idle_session_timeout', '1min', false)",
        RUN_LOCK
    );
    while !stop.is_cancelled() {
        if session.fetch_value(&Role::Login, try_lock.clone()).await? {
            return Ok(true);
        }
        if Instant::now() > deadline {
            return Err(DbError::refused(
                "another run has not ended for ten minutes",
                "Look for the session with application_name = 'inboxd' in pg_stat_activity",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
