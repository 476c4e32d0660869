//! Detects that the service has stopped working: a task is stuck, or maintenance is overdue.
//!
//! A stuck task fails `/livez`, because a restart fixes it. A database outage does not.

use std::time::Duration;

use chrono::TimeDelta;

use crate::service::{
    config::Cron,
    error::Error,
    health::{Problem, ProblemKind, Snapshot},
    postgres::Heartbeat,
};

/// A task is stuck after this long without a heartbeat. Heartbeats continue in a database outage.
const STUCK_AFTER: Duration = Duration::from_secs(120);

/// Extra time before a run is overdue. A schedule of a few seconds would otherwise raise alarms.
const OVERDUE_GRACE: TimeDelta = TimeDelta::minutes(1);

#[derive(Clone, Default)]
pub(super) struct Watchdog {
    pub(super) scheduler: Heartbeat,
    pub(super) observer: Heartbeat,
}

impl Watchdog {
    pub(super) fn stuck_task(&self) -> Option<&'static str> {
        let tasks = [("scheduler", &self.scheduler), ("observer", &self.observer)];
        tasks
            .into_iter()
            .find(|(_, heartbeat)| heartbeat.age() > STUCK_AFTER)
            .map(|(name, _)| name)
    }
}

/// Returns a warning if the last finished run began more than two schedule intervals ago.
pub(super) fn overdue(
    snapshot: &Snapshot,
    cron: &Cron,
    last_error: Option<Error>,
) -> Option<Problem> {
    let last = snapshot.last_run.as_ref().map(|run| run.started_at);
    let due = last.and_then(|last| cron.next_after(cron.next_after(last)?));
    if due
        .zip(snapshot.observed_at)
        .is_some_and(|(due, now)| now <= due + OVERDUE_GRACE)
    {
        return None;
    }
    let mut problem = Problem::warning(ProblemKind::Overdue, "Maintenance does not run");
    problem.since = snapshot.observed_at?;
    Some(match last_error {
        Some(error) => problem.caused_by(&error),
        None => problem.detail("The last run has not ended."),
    })
}
