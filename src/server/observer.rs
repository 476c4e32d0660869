//! Observes the database, and keeps one snapshot that is at most 15 seconds old.
//!
//! What a run can repair is repaired first: a problem is shown only if that did not help.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};
use sqlx::{PgConnection, postgres::PgConnectOptions};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{rates::Rates, scheduler::Worker};
use crate::health::check::{examine, unreadable};
use crate::{
    clock,
    config::cron::Cron,
    health::{
        snapshot::Snapshot,
        verdict::{Problem, Status},
    },
    inbox::{Maintenance, Place, Policy},
    maintenance::Observed,
    plan::{Action, Step},
    postgres::{self, DbError},
};

const INTERVAL: Duration = Duration::from_secs(5);

/// Together with the interval, below 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(9);

/// The last part of the timeout belongs to the second look, after a run.
const SECOND_LOOK: Duration = Duration::from_secs(2);

/// What a run could not repair is tried again after this time.
const RETRY: Duration = Duration::from_secs(60);

/// Reads the current snapshot, from any task.
#[derive(Clone)]
pub(crate) struct Snapshots {
    receiver: watch::Receiver<Option<Arc<Snapshot>>>,
    refresh: mpsc::Sender<oneshot::Sender<()>>,
}

impl Snapshots {
    /// The current snapshot. Right after the start it waits for the first one.
    pub(crate) async fn current(&mut self) -> Option<Arc<Snapshot>> {
        self.receiver.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Waits for the next snapshot.
    pub(crate) async fn next(&mut self) -> Option<Arc<Snapshot>> {
        self.receiver.changed().await.ok()?;
        self.receiver.borrow_and_update().clone()
    }

    /// Waits for a snapshot that begins after this call.
    pub(crate) async fn refresh(&self) {
        let (waiter, dropped) = oneshot::channel();
        if self.refresh.send(waiter).await.is_ok() {
            let _ = dropped.await;
        }
    }
}

/// The task that observes.
pub(crate) struct Observer {
    options: PgConnectOptions,
    policies: Vec<Policy>,
    cron: Cron,
    worker: Worker,
    sender: watch::Sender<Option<Arc<Snapshot>>>,
    /// Who waits for the next snapshot.
    refresh: mpsc::Receiver<oneshot::Sender<()>>,
    connection: Option<PgConnection>,
    rates: Rates,
    /// The first time that each problem was seen.
    since: HashMap<String, DateTime<Utc>>,
    /// What the last run that the observer started was to repair.
    attempted: Vec<String>,
    attempted_at: Instant,
}

impl Observer {
    /// An observer that starts runs through `worker`, and the reader of its snapshots.
    pub(crate) fn new(
        options: PgConnectOptions,
        policies: Vec<Policy>,
        cron: Cron,
        worker: Worker,
    ) -> (Self, Snapshots) {
        let (sender, receiver) = watch::channel(None);
        let (refresh, waiters) = mpsc::channel(8);
        let observer = Self {
            rates: Rates::new(policies.len()),
            options,
            policies,
            cron,
            worker,
            sender,
            refresh: waiters,
            connection: None,
            since: HashMap::new(),
            attempted: Vec::new(),
            attempted_at: Instant::now(),
        };
        (observer, Snapshots { receiver, refresh })
    }

    /// Observes for ever.
    pub(crate) async fn run(mut self) -> anyhow::Result<()> {
        let mut waiters = Vec::new();
        loop {
            waiters.extend(std::iter::from_fn(|| self.refresh.try_recv().ok()));
            let snapshot = self.observe().await;
            log_changes(self.sender.borrow().as_deref(), &snapshot);
            self.sender.send_replace(Some(Arc::new(snapshot)));
            waiters.clear();
            tokio::select! {
                () = sleep(INTERVAL) => {}
                waiter = self.refresh.recv() => waiters.extend(waiter),
                () = self.worker.run_ended() => {}
            }
        }
    }

    /// Looks, lets a run repair what it can, and looks again.
    async fn observe(&mut self) -> Snapshot {
        let deadline = Instant::now() + TIMEOUT;
        let mut result = self.examine(deadline).await;
        while let Ok((snapshot, observed)) = &result
            && self.should_repair(snapshot, observed)
        {
            let _ = timeout_at(deadline - SECOND_LOOK, self.worker.run()).await;
            result = self.examine(deadline).await.or(result);
        }
        let mut snapshot = match result {
            Ok((mut snapshot, observed)) => {
                self.rates.add(&observed, &mut snapshot.inboxes);
                if self.is_overdue(&snapshot) {
                    snapshot.add(self.overdue());
                }
                snapshot
            }
            Err(error) => unreadable(
                self.sender.borrow().as_deref(),
                &self.policies,
                &self.options,
                &error,
            ),
        };
        snapshot.next_run_at = self.cron.next_after(clock::now());
        self.date_problems(&mut snapshot);
        snapshot
    }

    async fn examine(&mut self, deadline: Instant) -> Result<(Snapshot, Observed), DbError> {
        let last = self.connection.take();
        let looking = async {
            // A session that the server has ended shows it only when it is used.
            if let Some(mut connection) = last
                && let Ok(examined) = examine(&mut connection, &self.policies).await
            {
                return Ok((connection, examined));
            }
            let mut connection = postgres::connect(&self.options).await?;
            let examined = examine(&mut connection, &self.policies).await?;
            Ok((connection, examined))
        };
        let no_answer = |_| {
            Err(DbError::new(
                "observe",
                &std::io::Error::other("no answer within 9 s").into(),
            ))
        };
        let (connection, examined) = timeout_at(deadline, looking)
            .await
            .unwrap_or_else(no_answer)?;
        self.connection = Some(connection);
        Ok(examined)
    }

    /// Whether to start a run: at once if there is something new to repair, and then again from time to time.
    fn should_repair(&mut self, snapshot: &Snapshot, observed: &Observed) -> bool {
        let mut repairs = if snapshot.paused.is_none() {
            repairs(observed, &self.policies)
        } else {
            Vec::new()
        };
        repairs.extend(self.is_overdue(snapshot).then(|| "overdue".to_owned()));
        let is_new = repairs
            .iter()
            .any(|repair| !self.attempted.contains(repair));
        let is_due = is_new || (!repairs.is_empty() && self.attempted_at.elapsed() >= RETRY);
        if is_due {
            self.attempted_at = Instant::now();
        }
        self.attempted = repairs;
        is_due
    }

    /// Whether the last run is older than two intervals of the schedule.
    fn is_overdue(&self, snapshot: &Snapshot) -> bool {
        let after = |instant| self.cron.next_after(instant);
        let last = snapshot.last_run.as_ref().map(|run| run.started_at);
        let due = last.and_then(after).and_then(after);
        // A schedule of seconds would make a run overdue while it works.
        due.zip(snapshot.observed_at)
            .is_none_or(|(due, now)| due + TimeDelta::minutes(1) < now)
    }

    fn overdue(&self) -> Problem {
        let error = self.worker.last_error().map(|error| error.to_string());
        let detail = error.unwrap_or_else(|| "The last run has not ended.".into());
        let title = "Maintenance does not run".into();
        Problem::new("overdue", Status::Warning, title, detail, None)
    }

    /// A problem keeps the time at which it was first seen. While the database is away, the others are not forgotten.
    fn date_problems(&mut self, snapshot: &mut Snapshot) {
        if !snapshot.stale {
            self.since
                .retain(|id, _| snapshot.problems.iter().any(|problem| problem.id == *id));
        }
        for problem in &mut snapshot.problems {
            problem.since = *self
                .since
                .entry(problem.id.clone())
                .or_insert_with(clock::now);
        }
    }
}

/// The partitions that a run would repair because inserts need them, and those whose loss it has yet to note.
fn repairs(observed: &Observed, policies: &[Policy]) -> Vec<String> {
    let reported = |step: &Step| {
        policies
            .iter()
            .any(|policy| policy.table == step.inbox && policy.maintenance == Maintenance::Report)
    };
    let steps = observed.plan(policies).into_iter();
    let due = steps.filter(|step| {
        matches!(
            step.action,
            Action::Reopen | Action::Create | Action::Attach
        ) && !reported(step)
    });
    let existing = observed
        .inboxes
        .iter()
        .filter(|state| state.parent.is_some());
    let lost = existing
        .flat_map(|state| &state.partitions)
        .filter(|partition| {
            let is_past = partition
                .range
                .is_some_and(|range| range.ends_by(observed.now));
            partition.place == Place::Gone && is_past && !partition.removing && !partition.lost
        });
    due.map(|step| step.partition)
        .chain(lost.map(|partition| partition.table.clone()))
        .collect()
}

/// One line for each problem that begins or ends.
fn log_changes(before: Option<&Snapshot>, now: &Snapshot) {
    let known = before.map_or(&[][..], |before| &before.problems);
    let is_in = |problems: &[Problem], id: &str| problems.iter().any(|problem| problem.id == id);
    for problem in now
        .problems
        .iter()
        .filter(|problem| !is_in(known, &problem.id))
    {
        tracing::warn!(
            detail = problem.detail,
            remedy = problem.remedy,
            "{}",
            problem.title
        );
    }
    for problem in known
        .iter()
        .filter(|problem| !is_in(&now.problems, &problem.id) && !now.stale)
    {
        tracing::info!("solved: {}", problem.title);
    }
}
