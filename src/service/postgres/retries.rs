//! Repeats statements that could not get a lock, and commands that met a concurrent change.
//! `run/backoff.rs` decides when a later run tries again.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{
    Script, Session, WaitsFor,
    catalog::blockers::{self, Awaited},
    waits::Wait,
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::Parent,
};

/// This delay lets the sessions that queued behind the failed attempt do their work.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Of several commands that change the same comment, each round lets at least one succeed.
const COMMAND_RETRIES: usize = 8;

/// Attempts that fail at once continue for this long, to outlast a consumer's transaction.
const COMMAND_PATIENCE: Duration = Duration::from_secs(5);

/// Work that is safe to repeat. This is a trait because the compiler cannot prove that an async
/// closure over a `&mut Session` is `Send`.
pub(crate) trait Attempt {
    type Output;

    async fn attempt(&self, session: &mut Session) -> Result<Self::Output>;
}

impl Attempt for Script {
    type Output = ();

    async fn attempt(&self, session: &mut Session) -> Result<()> {
        session.execute(self).await
    }
}

/// Makes an attempt, and up to `retries` more while it fails with [`ErrorKind::Busy`], but none
/// after one that has blocked consumers for long. If the last one is blocked too, its error names
/// the transactions of the kind `waits_for` that block it.
pub(crate) async fn while_busy<Work: Attempt>(
    session: &mut Session,
    work: &Work,
    parent: &Parent,
    waits_for: WaitsFor,
    retries: usize,
) -> Result<Work::Output> {
    let mut retries_left = retries;
    let mut wait = Wait::begin();
    loop {
        let start = Instant::now();
        let error = match work.attempt(session).await {
            Err(error) if error.kind == ErrorKind::Busy => error,
            result => return result,
        };
        if retries_left == 0 || error.has_blocked_consumers {
            // A `nowait` lock fails at once. Without a minimum, every short transaction is named.
            let waited = start.elapsed().max(RETRY_DELAY);
            return Err(blockers::explain(session, parent, waits_for, waited, error).await);
        }
        retries_left -= 1;
        let awaited = Awaited::Transactions(parent, waits_for);
        wait.report_if_long(session, awaited).await;
        sleep(RETRY_DELAY).await;
    }
}

/// Repeats an operator's command while its error `is_transient`. Each attempt must read the inbox
/// again, because the command may no longer be allowed.
pub(crate) async fn repeat_command<T, Command: Future<Output = Result<T>>>(
    attempt: impl Fn() -> Command,
    is_transient: fn(&Error) -> bool,
) -> Result<T> {
    let start = Instant::now();
    let mut retries = 0;
    while retries < COMMAND_RETRIES || start.elapsed() < COMMAND_PATIENCE {
        match attempt().await {
            Err(error) if is_transient(&error) => sleep(RETRY_DELAY).await,
            result => return result,
        }
        retries += 1;
    }
    attempt().await
}

/// Executes a script, and retries it if a transaction that uses the inbox blocks it.
pub(crate) async fn execute(
    session: &mut Session,
    script: &Script,
    parent: &Parent,
    retries: usize,
) -> Result<()> {
    while_busy(session, script, parent, WaitsFor::Users, retries).await
}
