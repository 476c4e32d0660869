//! Decides when the observer starts a run, instead of waiting for the schedule.

use std::{collections::HashMap, time::Duration};

use tokio::time::Instant;

use crate::{
    health::check::Checked,
    history::{Change, Findings},
    plan::{Phase, Step, plan},
    postgres::DbError,
    run::backoff,
};

/// The time between runs for a reason that the first run did not remove.
const RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(PartialEq, Eq)]
pub(super) enum RunReason {
    /// The control schema is missing or incomplete.
    NotInitialized(DbError),
    Overdue,
    LastRunFailed,
    UrgentStep(Step),
    /// An exposure has begun or ended, which only a run records.
    Exposure {
        key: String,
        has_begun: bool,
    },
}

/// Every step is urgent, except for:
///
/// 1. A removal.
/// 2. A step whose pause after a costly failure has not ended.
pub(super) fn of_inboxes(checked: &Checked) -> Vec<RunReason> {
    let Checked {
        snapshot,
        observation,
        open_problems,
    } = checked;
    let last_run = snapshot.last_run.as_ref().map_or(&[][..], |run| &run.steps);
    let is_postponed = |step: &Step| backoff::postponed(step, last_run, observation.now).is_some();
    let mut reasons = Vec::new();
    for inbox in &observation.inboxes {
        let urgent = plan(inbox, observation.conditions())
            .into_iter()
            .filter(|step| step.phase != Phase::Remove && !is_postponed(step));
        reasons.extend(urgent.map(RunReason::UrgentStep));
    }
    let exposures = Findings::of_exposures(&observation.inboxes, &HashMap::new(), observation.now);
    for Change {
        rows, has_begun, ..
    } in exposures.changes(open_problems)
    {
        reasons.extend(rows.into_iter().map(|row| RunReason::Exposure {
            key: row.key,
            has_begun,
        }));
    }
    reasons
}

/// Allows a run at once for a new reason, and after [`RETRY_DELAY`] for one that remains.
pub(super) struct Throttle {
    known: Vec<RunReason>,
    last_run_at: Instant,
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self {
            known: Vec::new(),
            last_run_at: Instant::now(),
        }
    }

    pub(super) fn should_run(&mut self, reasons: Vec<RunReason>) -> bool {
        let is_new = reasons.iter().any(|reason| !self.known.contains(reason));
        let is_due = is_new || (!reasons.is_empty() && self.last_run_at.elapsed() >= RETRY_DELAY);
        if is_due {
            self.last_run_at = Instant::now();
        }
        self.known = reasons;
        is_due
    }
}
