//! Decides when the observer starts a run, instead of waiting for the schedule.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    health::Snapshot,
    inbox::{QualifiedName, Replica},
    plan::{Phase, Step, plan},
    postgres::DbError,
    run::{Observation, is_responsible, retry},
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
    /// This inbox lets duplicates through, and no run has recorded that yet.
    ExposureBegan(QualifiedName),
    ExposureEnded(QualifiedName),
}

/// Every step is urgent, except for:
///
/// 1. A removal.
/// 2. A step whose pause after a costly failure has not ended.
pub(super) fn of_inboxes(
    snapshot: &Snapshot,
    observation: &Observation,
    replica: &Replica,
) -> Vec<RunReason> {
    let last_run = snapshot.last_run.as_ref().map_or(&[][..], |run| &run.steps);
    let is_postponed = |step: &Step| retry::postponed(step, last_run, observation.now).is_some();
    let mut reasons = Vec::new();
    for inbox in &observation.inboxes {
        let urgent = plan(inbox, observation.conditions())
            .into_iter()
            .filter(|step| is_responsible(replica, inbox, step))
            .filter(|step| step.phase != Phase::Remove && !is_postponed(step));
        reasons.extend(urgent.map(RunReason::UrgentStep));
        let exposure = inbox.exposure(observation.now);
        match (exposure, observation.stored_exposure(inbox)) {
            (Some(_), None) => reasons.push(RunReason::ExposureBegan(inbox.name().clone())),
            (None, Some(_)) => reasons.push(RunReason::ExposureEnded(inbox.name().clone())),
            _ => {}
        }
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
