//! Tries again if a lock was not free. The last error names the sessions that were in the way.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Script, Session, WaitsFor, catalog::blockers};
use crate::{
    error::{Error, ErrorKind, Result},
    inspect::Parent,
};

/// The time in which the sessions that have queued behind an attempt can do their work.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The attempts at one piece of work that needs locks on an inbox.
pub(super) struct Attempts<'a> {
    pub(super) parent: &'a Parent,
    pub(super) retries_left: usize,
    pub(super) waits_for: WaitsFor,
}

impl Attempts<'_> {
    /// Takes the error of an attempt that began at `start`. Returns when the next attempt may begin,
    /// or returns the error if there is none.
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

/// Executes a script that any user of the inbox can block.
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
