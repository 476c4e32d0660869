//! Notices that the service no longer works: a task that is stuck, or runs that are overdue.
//!
//! A stuck task fails `/livez`, because a restart cures it. An absent database does not.

use std::time::Duration;

use chrono::TimeDelta;

use crate::{
    config::Cron,
    error::Error,
    health::{Problem, ProblemKind, Snapshot},
    postgres::Heartbeat,
};

/// Many times the longest wait between two heartbeats, even while the database is silent.
const STUCK_AFTER: Duration = Duration::from_secs(120);

/// A schedule of seconds would make a run overdue while it works.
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

/// A problem if the last run is older than two intervals of the schedule.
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
