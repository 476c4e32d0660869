//! Decides when a health check starts a maintenance run at once, without waiting for the schedule.

use std::collections::HashMap;

use tokio::time::Instant;

use crate::service::{
    error::Error,
    health::check::Checked,
    history::Findings,
    plan::{Step, plan},
    run::backoff,
};

#[derive(PartialEq, Eq)]
pub(super) enum RunReason {
    /// The schema `inboxd`, which holds inboxd's own tables, is missing or incomplete.
    NotInitialized(Error),
    Overdue,
    LastRunFailed,
    UrgentStep(Step),
    /// A period in which an inbox could accept duplicates has begun (`true`) or ended. Only a run
    /// records that in the history. The string is the period's key in `inboxd.problems`.
    Exposure(String, bool),
}

/// Returns the reasons to start a run now. Any planned step is one, unless it waits for the
/// schedule or is waiting out its backoff after a failure.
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
            .filter(|step| !step.phase.waits_for_schedule() && !is_postponed(step));
        reasons.extend(urgent.map(RunReason::UrgentStep));
    }
    let exposures = Findings::of_exposures(&observation.inboxes, &HashMap::new(), observation.now);
    for change in exposures.changes(open_problems) {
        let keys = change.rows.into_iter().map(|row| row.key);
        reasons.extend(keys.map(|key| RunReason::Exposure(key, change.has_begun)));
    }
    reasons
}

/// Limits unscheduled runs: at once for a new reason, and after [`backoff::NEXT_RUN`] for an old one.
#[derive(Default)]
pub(super) struct Throttle {
    known: Vec<RunReason>,
    last_run_at: Option<Instant>,
}

impl Throttle {
    pub(super) fn should_run(&mut self, reasons: Vec<RunReason>) -> bool {
        let is_new = reasons.iter().any(|reason| !self.known.contains(reason));
        let has_waited = self
            .last_run_at
            .is_none_or(|at| at.elapsed() >= backoff::NEXT_RUN);
        let is_due = is_new || !reasons.is_empty() && has_waited;
        if is_due {
            self.last_run_at = Some(Instant::now());
        }
        self.known = reasons;
        is_due
    }
}
