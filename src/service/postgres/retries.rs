//! Retries work that could not get a lock. The final error names the blocking sessions.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Script, Session, WaitsFor, catalog::blockers};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inspect::Parent,
};

/// This delay lets the sessions that queued behind the failed attempt do their work.
const RETRY_DELAY: Duration = Duration::from_millis(300);

pub(super) struct Attempts<'a> {
    pub(super) parent: &'a Parent,
    pub(super) retries_left: usize,
    pub(super) waits_for: WaitsFor,
}

impl Attempts<'_> {
    /// Handles a failed attempt that began at `start`. Sleeps before the retry, or returns the
    /// error if it is not a lock conflict or no retries are left.
    pub(super) async fn wait_after(
        &mut self,
        session: &mut Session,
        start: Instant,
        error: Error,
    ) -> Result<()> {
        if error.kind != ErrorKind::Busy {
            return Err(error);
        }
        if self.retries_left == 0 {
            let waited = start.elapsed().max(RETRY_DELAY);
            return Err(
                blockers::explain(session, self.parent, self.waits_for, waited, error).await,
            );
        }
        self.retries_left -= 1;
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

/// Executes a script, and retries it if a transaction that uses the inbox blocks it.
pub(crate) async fn execute(
    session: &mut Session,
    script: &Script,
    parent: &Parent,
    retries: usize,
) -> Result<()> {
    let mut attempts = Attempts {
        parent,
        retries_left: retries,
        waits_for: WaitsFor::Users,
    };
    loop {
        let start = Instant::now();
        match session.execute(script).await {
            Ok(()) => return Ok(()),
            Err(error) => attempts.wait_after(session, start, error).await?,
        }
    }
}
