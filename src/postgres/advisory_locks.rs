//! Our advisory locks. The run lock lets one run at a time work on a database.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{Role, Session, sql};
use crate::error::{Error, Result};

/// "inboxd" in ASCII.
pub(super) const RUN_LOCK: i64 = 0x696e_626f_7864;

/// Orders a new pause and the transaction that drops a partition.
pub(super) const PAUSE_LOCK: i64 = RUN_LOCK + 1;

/// Lets one adoption at a time work on a database. Runs go on beside it.
const ADOPTION_LOCK: i64 = RUN_LOCK + 2;

// `migrations/0005_control_schema.sql` uses RUN_LOCK + 3.

/// The first of the two keys of the lock under which a guard's sequence is raised.
pub(super) const SEQUENCE_LOCKS: i32 = 0x696e_6279;

/// The first of the two keys of the lock that decides which replica posts to a webhook.
const WEBHOOK_LOCKS: i32 = SEQUENCE_LOCKS + 1;

const MAX_WAIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until no other run works on this database.
pub(crate) async fn acquire_run_lock(session: &mut Session) -> Result<()> {
    acquire_run_lock_unless(session, &CancellationToken::new())
        .await
        .map(drop)
}

/// As [`acquire_run_lock`], but gives up and returns `false` once `stop` is cancelled.
pub(crate) async fn acquire_run_lock_unless(
    session: &mut Session,
    stop: &CancellationToken,
) -> Result<bool> {
    acquire(session, RUN_LOCK, "run", stop).await
}

pub(crate) async fn release_run_lock(session: &mut Session) -> Result<()> {
    let unlock = sql!("select pg_advisory_unlock({RUN_LOCK})", RUN_LOCK);
    session
        .fetch_value::<bool>(&Role::Login, unlock)
        .await
        .map(drop)
}

pub(crate) async fn acquire_adoption_lock(session: &mut Session) -> Result<()> {
    let never = CancellationToken::new();
    acquire(session, ADOPTION_LOCK, "adoption", &never)
        .await
        .map(drop)
}

/// Returns whether this session has the lock of a webhook now. It keeps it until it ends.
pub(crate) async fn try_webhook_lock(session: &mut Session, id: i32) -> Result<bool> {
    let try_lock = sql!(
        "select pg_try_advisory_lock({WEBHOOK_LOCKS}, {id})",
        WEBHOOK_LOCKS,
        id
    );
    session.fetch_value(&Role::Login, try_lock).await
}

/// It polls, because a concurrent detach would wait for the snapshot of a waiting statement. The
/// lock ends with the session, which the server ends if it does not hear from us for a minute.
async fn acquire(
    session: &mut Session,
    lock: i64,
    holder: &str,
    stop: &CancellationToken,
) -> Result<bool> {
    let deadline = Instant::now() + MAX_WAIT;
    let try_lock = sql!(
        "select pg_try_advisory_lock({lock})
         from set_config('idle_session_timeout', '1min', false)",
        lock
    );
    while !stop.is_cancelled() {
        if session.fetch_value(&Role::Login, try_lock.clone()).await? {
            return Ok(true);
        }
        if Instant::now() > deadline {
            return Err(Error::refused(
                format!("another {holder} has not ended for ten minutes"),
                "Look for the session with application_name = 'inboxd' in pg_stat_activity",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}
