//! Observes the database, and keeps one snapshot that is at most 15 seconds old.
//!
//! What a run can repair is repaired first: a problem is shown only if that did not help.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chrono::{DateTime, Utc};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{rates::Rates, scheduler::Worker, watchdog};
use crate::{
    clock,
    config::cron::Cron,
    health::{
        Problem, Snapshot,
        check::{check, unreadable},
    },
    inbox::Replica,
    maintenance::{Observation, run::is_duty},
    plan::{Phase, plan},
    postgres::{Database, DbError, ErrorKind, Session, store::leases},
};

const INTERVAL: Duration = Duration::from_secs(5);

/// Together with the interval, below 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(9);

/// The last part of the timeout belongs to the second check, after a run.
const SECOND_CHECK: Duration = Duration::from_secs(2);

/// What a run could not repair is tried again after this time.
const RETRY: Duration = Duration::from_secs(60);

type CheckResult = Result<(Snapshot, Observation), DbError>;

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
    database: Database,
    replica: Replica,
    cron: Cron,
    worker: Worker,
    sender: watch::Sender<Option<Arc<Snapshot>>>,
    /// Who waits for the next snapshot.
    refresh: mpsc::Receiver<oneshot::Sender<()>>,
    session: Option<Session>,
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
        database: Database,
        replica: Replica,
        cron: Cron,
        worker: Worker,
    ) -> (Self, Snapshots) {
        let (sender, receiver) = watch::channel(None);
        let (refresh, waiters) = mpsc::channel(8);
        let observer = Self {
            rates: Rates::default(),
            database,
            replica,
            cron,
            worker,
            sender,
            refresh: waiters,
            session: None,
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

    /// Checks, lets a run repair what it can, and checks again.
    async fn observe(&mut self) -> Snapshot {
        let deadline = Instant::now() + TIMEOUT;
        let mut result = self.check(deadline).await;
        while self.should_run(self.reasons_to_run(&result)) {
            let _ = timeout_at(deadline - SECOND_CHECK, self.worker.run()).await;
            result = self.check(deadline).await.or(result);
        }
        let mut snapshot = match result {
            Ok((mut snapshot, observation)) => {
                self.rates.add(&observation, &mut snapshot.inboxes);
                if let Some(problem) = self.overdue(&snapshot) {
                    snapshot.add(problem);
                }
                snapshot
            }
            Err(error) => unreadable(
                self.sender.borrow().as_deref().cloned().unwrap_or_default(),
                &error,
            ),
        };
        snapshot.next_run_at = self.cron.next_after(clock::now());
        self.date_problems(&mut snapshot);
        snapshot
    }

    /// A session that fails, is silent or is read-only is replaced.
    async fn check(&mut self, deadline: Instant) -> CheckResult {
        let last = self.session.take();
        let attempt = async {
            if let Some(mut session) = last
                && let Ok(checked) = check(&mut session, &self.replica).await
            {
                return Ok((session, checked));
            }
            let mut session = self.database.connect().await?;
            leases::keep_alive(&mut session, &self.replica).await?;
            check(&mut session, &self.replica)
                .await
                .map(|checked| (session, checked))
        };
        let (session, (snapshot, observation)) = timeout_at(deadline, attempt)
            .await
            .map_err(|_| DbError::no_answer(TIMEOUT))??;
        self.session = (!observation.is_read_only).then_some(session);
        Ok((snapshot, observation))
    }

    /// What should not wait for the schedule.
    fn reasons_to_run(&self, result: &CheckResult) -> Vec<String> {
        let (snapshot, observation) = match result {
            Ok(checked) if !checked.1.is_read_only => checked,
            Err(error) if error.kind == ErrorKind::NotInitialized => {
                return vec![error.to_string()];
            }
            _ => return Vec::new(),
        };
        let mut reasons = Vec::from_iter(self.overdue(snapshot).map(|problem| problem.id));
        reasons.extend(
            self.worker
                .last_error()
                .map(|_| "the last run failed".into()),
        );
        for inbox in &observation.inboxes {
            let steps = plan(inbox, observation.conditions()).into_iter();
            let urgent = steps
                .filter(|step| step.phase != Phase::Remove && is_duty(&self.replica, inbox, step));
            reasons.extend(urgent.map(|step| step.to_string()));
        }
        reasons
    }

    /// A run starts at once for a new reason, and from time to time for one that remains.
    fn should_run(&mut self, reasons: Vec<String>) -> bool {
        let is_new = reasons
            .iter()
            .any(|reason| !self.attempted.contains(reason));
        let is_due = is_new || (!reasons.is_empty() && self.attempted_at.elapsed() >= RETRY);
        if is_due {
            self.attempted_at = Instant::now();
        }
        self.attempted = reasons;
        is_due
    }

    fn overdue(&self, snapshot: &Snapshot) -> Option<Problem> {
        watchdog::overdue(snapshot, &self.cron, self.worker.last_error())
    }

    /// A problem keeps the time at which it was first seen. While the database is away, the others
    /// are not forgotten.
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
