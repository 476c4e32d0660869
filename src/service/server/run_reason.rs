//! Decides when a health check starts a maintenance run at once, without waiting for the schedule.

use std::collections::HashMap;

use tokio::time::Instant;

use crate::service::{
    error::Error,
    health::check::Checked,
    history::{Transition, gaps},
    inbox::QualifiedName,
    plan::{Step, has_expired_unseen, plan},
    run::{Context, apply_settings, backoff},
};

#[derive(PartialEq, Eq)]
pub(super) enum RunReason {
    /// The schema `inboxd`, which holds inboxd's own tables, is missing or incomplete.
    NotInitialized(Error),
    Overdue,
    LastRunFailed,
    UrgentStep(Step),
    /// The service has settings for this inbox, and has not stored them yet.
    PendingSettings(QualifiedName),
    /// This inbox has come from a dump, and no run has made its count due yet.
    Restored(QualifiedName),
    /// A partition has expired. The run begins its removal delay, so that the removal does
    /// not depend on whether the nightly run comes a second before or after the expiry.
    Expiry,
    /// The catalog shows that a deduplication gap has begun or ended. Only a run records that.
    DeduplicationGap {
        /// The deduplication gap's key in `inboxd.problems`.
        key: String,
        transition: Transition,
    },
}

/// Returns the reasons to start a run now that follow from the state of the inboxes.
pub(super) fn from_inboxes(context: &Context, checked: &Checked) -> Vec<RunReason> {
    let mut reasons = urgent_steps(checked);
    reasons.extend(unrecorded_gaps(checked));
    let restored = checked.observation.restored_inboxes();
    reasons.extend(restored.map(|inbox| RunReason::Restored(inbox.name().clone())));
    for inbox in &checked.observation.inboxes {
        if has_expired_unseen(inbox, checked.observation.conditions()) {
            reasons.push(RunReason::Expiry);
        }
        if apply_settings::has_settings(context, inbox)
            && !checked.applied_settings.contains_key(&inbox.stored.id)
        {
            reasons.push(RunReason::PendingSettings(inbox.name().clone()));
        }
    }
    reasons
}

/// The steps of the urgent phases, except those that wait for the end of their backoff.
fn urgent_steps(checked: &Checked) -> Vec<RunReason> {
    let observation = &checked.observation;
    let steps_of_last_run = match &checked.snapshot.last_run {
        Some(run) => run.steps.as_slice(),
        None => &[],
    };

    let mut reasons = Vec::new();
    for inbox in &observation.inboxes {
        for step in plan(inbox, observation.conditions()) {
            let is_in_backoff =
                backoff::failure_in_backoff(&step, steps_of_last_run, observation.now).is_some();
            if step.phase.is_urgent() && !is_in_backoff {
                reasons.push(RunReason::UrgentStep(step));
            }
        }
    }
    reasons
}

/// The deduplication gaps that have begun or ended, and that the history does not show that way
/// yet.
fn unrecorded_gaps(checked: &Checked) -> Vec<RunReason> {
    let observation = &checked.observation;
    // These times only date a deduplication gap. The run records the date, so none is needed here.
    let last_unique_times = HashMap::new();
    let gaps = gaps::find(&observation.inboxes, &last_unique_times, observation.now);

    let mut reasons = Vec::new();
    for change in gaps.changes(&observation.open_problems) {
        for row in change.rows {
            reasons.push(RunReason::DeduplicationGap {
                key: row.key,
                transition: change.transition,
            });
        }
    }
    reasons
}

/// Limits unscheduled runs. A new reason starts one at once, and an old reason only after
/// [`backoff::NEXT_RUN`].
#[derive(Default)]
pub(super) struct Throttle {
    known: Vec<RunReason>,
    last_run_at: Option<Instant>,
}

impl Throttle {
    /// Returns whether the caller may start a run for these reasons. Remembers the reasons, and the
    /// time if the answer is `true`.
    pub(super) fn try_start(&mut self, reasons: Vec<RunReason>) -> bool {
        let has_new_reason = reasons.iter().any(|reason| !self.known.contains(reason));
        let has_waited = self
            .last_run_at
            .is_none_or(|at| at.elapsed() >= backoff::NEXT_RUN);
        let is_due = has_new_reason || (has_waited && !reasons.is_empty());

        self.known = reasons;
        if is_due {
            self.last_run_at = Some(Instant::now());
        }
        is_due
    }
}
