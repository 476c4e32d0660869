//! The keys of inboxd's advisory locks, the wait for one, and the lock of adoptions.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Role, Session, catalog::blockers::Awaited, sql, waits::Wait};
use crate::service::error::{Error, Result};

/// The key of the run lock is the word "inboxd" in ASCII.
pub(super) const RUN_LOCK: i64 = 0x696e_626f_7864;

/// Makes a new pause and the drop of a partition wait for each other, so no drop misses a pause.
pub(super) const PAUSE_LOCK: i64 = RUN_LOCK + 1;

/// Lets only one `inboxd adopt` work on a database at a time. It does not block maintenance runs.
const ADOPTION_LOCK: i64 = RUN_LOCK + 2;

// The key RUN_LOCK + 3 is taken: `migrations/0001_control_schema.sql` uses it.

/// Held from the check that the names of an inbox's objects are free until they are taken.
pub(super) const NAMES_LOCK: i64 = RUN_LOCK + 4;

/// Held while a retention hold creates or changes the objects that it shares with other holds.
pub(super) const HOLDS_LOCK: i64 = RUN_LOCK + 5;

/// The first key of the two-key advisory lock that is held while a guard's sequence is raised.
pub(super) const SEQUENCE_LOCKS: i32 = 0x696e_6279;

/// The first key of the two-key advisory lock that picks the inboxd process that calls a webhook.
pub(super) const WEBHOOK_LOCKS: i32 = SEQUENCE_LOCKS + 1;

/// The error message of [`acquire`] spells this time out.
const MAX_WAIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Takes the adoption lock if no adoption is running, and returns whether it did. Unlike
/// [`try_acquire`], it leaves the session's `idle_session_timeout` alone.
pub(crate) async fn try_adoption_lock(session: &mut Session) -> Result<bool> {
    let try_lock = sql!(
        "select pg_try_advisory_lock({ADOPTION_LOCK})",
        ADOPTION_LOCK
    );
    session.fetch_value(&Role::Login, try_lock).await
}

/// Releases whichever locks the session holds.
pub(crate) async fn release_all(session: &mut Session) -> Result<()> {
    let unlock = sql!("select true from pg_advisory_unlock_all()");
    session.fetch_value::<bool>(&Role::Login, unlock).await?;
    Ok(())
}

/// Waits for the adoption lock. Fails if another session still has it after [`MAX_WAIT`].
pub(crate) async fn acquire_adoption_lock(session: &mut Session) -> Result<()> {
    let never_cancelled = CancellationToken::new();
    acquire(session, ADOPTION_LOCK, "adoption or undo", &never_cancelled).await?;
    Ok(())
}

/// Polls for the lock. Returns `false` without the lock if `stop` is cancelled first. Fails after
/// [`MAX_WAIT`], with an error that calls the other session "another `holder`".
///
/// A blocking call would hold a snapshot, and a concurrent detach by the holder of the lock would
/// wait for that snapshot.
pub(super) async fn acquire(
    session: &mut Session,
    lock: i64,
    holder: &str,
    stop: &CancellationToken,
) -> Result<bool> {
    let deadline = Instant::now() + MAX_WAIT;
    let mut wait = Wait::begin();
    while !stop.is_cancelled() {
        if try_acquire(session, lock).await? {
            return Ok(true);
        }
        if Instant::now() > deadline {
            return Err(Error::refused(
                format!("gave up after waiting 10 minutes for another {holder} to finish"),
                "To find its session, look for application_name = 'inboxd' in pg_stat_activity",
            ));
        }
        wait.report_if_long(session, Awaited::AdvisoryLock(lock))
            .await;
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

/// Takes a lock if it is free, and returns whether it did. From then on, with or without the lock,
/// the server ends our session if it is idle for a minute, which frees its locks.
pub(super) async fn try_acquire(session: &mut Session, lock: i64) -> Result<bool> {
    let try_lock = sql!(
        "select pg_try_advisory_lock({lock})
         from set_config('idle_session_timeout', '1min', false)",
        lock
    );
    session.fetch_value(&Role::Login, try_lock).await
}
