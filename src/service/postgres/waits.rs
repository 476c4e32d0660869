//! Tells the operator of a command whom it is waiting for, and what they can do about it.

use std::time::{Duration, Instant};

use super::{
    Session,
    catalog::blockers::{self, Awaited},
};

/// A shorter wait is not worth a line.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(3);

/// A wait that consists of repeated attempts.
pub(crate) struct Wait {
    next_report: Instant,
}

impl Wait {
    pub(crate) fn begin() -> Self {
        Self {
            next_report: Instant::now() + LONG_WAIT,
        }
    }

    /// Call this after each failed attempt.
    pub(crate) async fn report_if_long(&mut self, session: &mut Session, awaited: Awaited<'_>) {
        if Instant::now() >= self.next_report {
            report(session, awaited).await;
            *self = Self::begin();
        }
    }
}

/// Explains the blockers that are new. It does nothing unless the session has a `WaitLog`.
pub(crate) async fn report(session: &mut Session, awaited: Awaited<'_>) {
    let Some(log) = session.wait_log.clone() else {
        return;
    };
    // An error only costs the explanation, and must not stop the command.
    let blockers = blockers::find(session, awaited).await.unwrap_or_default();

    for blocker in blockers {
        let explanation = format!("  waiting: {blocker}. {}.", blocker.choices());
        log.explain_once(blocker.identity(), &explanation);
    }
}
