//! Observes the database, and keeps one snapshot. By default it is at most 15 seconds old.
//!
//! A problem that a run can repair is shown only after a run has tried to repair it.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout_at},
};

use super::{
    rates::Rates,
    recorder::Recorder,
    run_reason::{self, RunReason, Throttle},
    scheduler::Runs,
    watchdog,
};
use crate::{
    config::Cron,
    error::{Error, ErrorKind, Result},
    health::{
        Problem, Snapshot,
        check::{Checked, Checker, unreadable},
    },
    run::Context,
};

/// Together with the default interval, below 15 seconds.
const TIMEOUT: Duration = Duration::from_secs(9);

/// The last part of the timeout belongs to the second check, after a run.
const SECOND_CHECK: Duration = Duration::from_secs(2);

/// With many inboxes, the test inserts after a run are spread over several checks.
const TIME_FOR_TESTS: Duration = Duration::from_secs(1);

type CheckResult = Result<Checked>;

/// Reads the current snapshot, from any task.
#[derive(Clone)]
pub(super) struct Snapshots {
    receiver: watch::Receiver<Option<Arc<Snapshot>>>,
    refresh: mpsc::Sender<oneshot::Sender<()>>,
}

impl Snapshots {
    /// The current snapshot. Right after the start it waits for the first one.
    pub(super) async fn current(&mut self) -> Option<Arc<Snapshot>> {
        self.receiver.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Waits for the next snapshot.
    pub(super) async fn next(&mut self) -> Option<Arc<Snapshot>> {
        self.receiver.changed().await.ok()?;
        self.receiver.borrow_and_update().clone()
    }

    /// Waits for a snapshot that begins after this call.
    pub(super) async fn refresh(&self) {
        let (waiter, dropped) = oneshot::channel();
        if self.refresh.send(waiter).await.is_ok() {
            let _ = dropped.await;
        }
    }
}

pub(super) struct Observer {
    context: Context,
    cron: Cron,
    runs: Runs,
    sender: watch::Sender<Option<Arc<Snapshot>>>,
    /// The requests that wait for the next snapshot. Dropping a sender wakes its request.
    refresh: mpsc::Receiver<oneshot::Sender<()>>,
    checker: Option<Checker>,
    recorder: Recorder,
    rates: Rates,
    throttle: Throttle,
}

impl Observer {
    /// An observer that starts runs through `runs`, and the reader of its snapshots.
    pub(super) fn new(context: Context, cron: Cron, runs: Runs) -> (Self, Snapshots) {
        let (sender, receiver) = watch::channel(None);
        let (refresh, waiters) = mpsc::channel(8);
        let observer = Self {
            rates: Rates::default(),
            context,
            cron,
            runs,
            sender,
            refresh: waiters,
            checker: None,
            recorder: Recorder::new(),
            throttle: Throttle::default(),
        };
        (observer, Snapshots { receiver, refresh })
    }

    /// Publishes a snapshot after each interval, each refresh and each run.
    pub(super) async fn run(mut self, interval: Duration) -> anyhow::Result<()> {
        let mut waiters = Vec::new();
        loop {
            waiters.extend(std::iter::from_fn(|| self.refresh.try_recv().ok()));
            let run_ended = self.runs.next_end();
            let snapshot = self.observe().await;
            self.sender.send_replace(Some(Arc::new(snapshot)));
            waiters.clear();
            tokio::select! {
                () = sleep(interval) => {}
                waiter = self.refresh.recv() => waiters.extend(waiter),
                () = run_ended => {}
            }
        }
    }

    /// Checks, lets a run repair what it can, and checks again.
    async fn observe(&mut self) -> Snapshot {
        let deadline = Instant::now() + TIMEOUT;
        let mut result = self.check(deadline).await;
        while self.throttle.should_run(self.reasons_to_run(&result)) {
            let _ = timeout_at(deadline - SECOND_CHECK, self.runs.run_to_end()).await;
            result = self.check(deadline).await.or(result);
        }
        let mut snapshot = match result {
            Ok(Checked { mut snapshot, .. }) => {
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
        self.record(&mut snapshot, deadline).await;
        snapshot
    }

    /// A session that fails, is silent or is read-only is replaced.
    async fn check(&mut self, deadline: Instant) -> CheckResult {
        let last = self.checker.take();
        let attempt = async {
            if let Some(mut checker) = last
                && let Ok(checked) = checker.check(&self.context).await
            {
                return Ok((checker, checked));
            }
            let mut checker = Checker::new(self.context.database.connect().await?, TIME_FOR_TESTS);
            let result = checker.check(&self.context).await;
            result.map(|checked| (checker, checked))
        };
        let result = timeout_at(deadline, attempt).await;
        let (checker, mut checked) = result.map_err(|_| Error::no_answer(TIMEOUT))??;
        let Checked {
            snapshot,
            observation,
            ..
        } = &mut checked;
        self.rates
            .add(observation, &checker.statistics, &mut snapshot.inboxes);
        self.checker = (!observation.server.is_read_only).then_some(checker);
        Ok(checked)
    }

    fn reasons_to_run(&self, result: &CheckResult) -> Vec<RunReason> {
        match result {
            Ok(checked) if !checked.observation.server.is_read_only => {
                let mut reasons = run_reason::of_inboxes(checked);
                reasons.extend(self.overdue(&checked.snapshot).map(|_| RunReason::Overdue));
                reasons.extend(self.runs.last_error().map(|_| RunReason::LastRunFailed));
                reasons
            }
            Err(error) if error.kind == ErrorKind::NotInitialized => {
                vec![RunReason::NotInitialized(error.clone())]
            }
            _ => Vec::new(),
        }
    }

    fn overdue(&self, snapshot: &Snapshot) -> Option<Problem> {
        watchdog::overdue(snapshot, &self.cron, self.runs.last_error())
    }

    async fn record(&mut self, snapshot: &mut Snapshot, deadline: Instant) {
        self.recorder.note(snapshot);
        let Some(checker) = &mut self.checker else {
            return;
        };
        let flush = self.recorder.flush(&mut checker.session, snapshot);
        // The next check tries again.
        if let Ok(Err(error)) = timeout_at(deadline, flush).await {
            tracing::debug!(%error, "could not write the history");
        }
    }
}
