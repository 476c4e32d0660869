//! Detects that the service has stopped working: a task is stuck, or maintenance is overdue.
//!
//! A stuck task fails `/livez`, because a restart fixes it. A database outage does not. A stuck
//! task also makes the health status `failing`, because the last result can no longer be trusted.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};

use crate::clock;
use crate::service::{
    error::Error,
    health::{Problem, ProblemKind, Snapshot},
    plan::Cron,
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
    /// Reports a task that has had no heartbeat for too long.
    pub(super) fn stuck_task_problem(&self) -> Option<Problem> {
        let (task, age) = [
            ("maintenance scheduler", self.scheduler.age()),
            ("health check", self.observer.age()),
        ]
        .into_iter()
        .find(|(_, age)| *age > STUCK_AFTER)?;

        let mut problem = Problem::failing(ProblemKind::StuckTask, format!("The {task} is stuck"))
            .detail("Maintenance may have stopped, and the health status may be out of date.")
            .remedy("Check that the program that reads inboxd's log works, and restart inboxd.");
        problem.since = clock::now() - age;
        Some(problem)
    }
}

/// Returns a warning if [`deadline_for_next_run`] has passed, or if there is no such deadline.
pub(super) fn overdue_problem(
    snapshot: &Snapshot,
    cron: &Cron,
    last_error: Option<Error>,
) -> Option<Problem> {
    let now = snapshot.observed_at?;
    if let Some(deadline) = deadline_for_next_run(snapshot, cron)
        && now <= deadline
    {
        return None;
    }

    let mut problem = Problem::warning(ProblemKind::Overdue, "Maintenance is overdue");
    problem.since = now;
    match last_error {
        Some(error) => Some(problem.caused_by(&error)),
        None => Some(problem.detail("The last maintenance run has not finished.")),
    }
}

/// The time by which another run must have finished: the second scheduled time after the start of
/// the last finished run, plus [`OVERDUE_GRACE`]. `None` if no run has ever finished, or if the
/// schedule has no such time.
fn deadline_for_next_run(snapshot: &Snapshot, cron: &Cron) -> Option<DateTime<Utc>> {
    let last_run = snapshot.last_run.as_ref()?;
    let next = cron.next_after(last_run.started_at)?;
    let next_but_one = cron.next_after(next)?;
    Some(next_but_one + OVERDUE_GRACE)
}
