//! The observer task: repeats the health check, and publishes the latest result as a snapshot.
//!
//! If maintenance can fix a problem, the observer starts a run before it reports the problem.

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
    webhook::Webhook,
};
use crate::service::{
    config::Cron,
    error::{Error, ErrorKind, Result},
    health::{
        Problem, Snapshot,
        check::{Checked, Checker, unreadable},
    },
    run::Context,
};

/// The time limit of a health check. With the default interval, snapshots are under 15 seconds old.
const TIMEOUT: Duration = Duration::from_secs(9);

/// The part of [`TIMEOUT`] that is reserved for checking again after a run has attempted a repair.
const SECOND_CHECK: Duration = Duration::from_secs(2);

/// One check's time budget for test inserts. With many inboxes, the rest wait for later checks.
const TIME_FOR_TESTS: Duration = Duration::from_secs(1);

type CheckResult = Result<Checked>;

/// A handle through which other tasks read the result of the latest health check.
#[derive(Clone)]
pub(super) struct Snapshots {
    receiver: watch::Receiver<Option<Arc<Snapshot>>>,
    refresh: mpsc::Sender<oneshot::Sender<()>>,
}

impl Snapshots {
    /// Returns the latest snapshot. Right after startup, it waits for the first health check.
    pub(super) async fn current(&mut self) -> Option<Arc<Snapshot>> {
        self.receiver.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// Requests a new health check, and waits until its result is published.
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
    /// Callers of [`Snapshots::refresh`] that are waiting. Dropping a sender wakes its caller.
    refresh: mpsc::Receiver<oneshot::Sender<()>>,
    checker: Option<Checker>,
    recorder: Recorder,
    webhook: Option<Webhook>,
    rates: Rates,
    throttle: Throttle,
}

impl Observer {
    pub(super) fn new(
        context: Context,
        cron: Cron,
        runs: Runs,
        webhook: Option<Webhook>,
    ) -> (Self, Snapshots) {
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
            webhook,
            throttle: Throttle::default(),
        };
        (observer, Snapshots { receiver, refresh })
    }

    /// Checks health in a loop: after each interval, on request, and after each maintenance run.
    pub(super) async fn run(mut self, interval: Duration) {
        let mut waiters = Vec::new();
        loop {
            waiters.extend(std::iter::from_fn(|| self.refresh.try_recv().ok()));
            let run_ended = self.runs.next_end();
            let snapshot = Arc::new(self.observe().await);
            self.sender.send_replace(Some(Arc::clone(&snapshot)));
            waiters.clear();
            if let Some(webhook) = &self.webhook {
                let session = self.checker.as_mut().map(|checker| &mut checker.session);
                webhook
                    .update(&self.context.database, session, &snapshot)
                    .await;
            }
            tokio::select! {
                () = sleep(interval) => {}
                waiter = self.refresh.recv() => waiters.extend(waiter),
                () = run_ended => {}
                Some(()) = async { self.webhook.as_ref()?.end_of_post().await } => {}
            }
        }
    }

    /// Checks health. If maintenance is needed, starts a run and checks again afterwards.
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
        snapshot.name_database(&self.context.database);
        snapshot
    }

    /// Runs one health check. A connection that fails, times out or is read-only is not reused.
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
        // If the history cannot be written now, the next health check retries.
        if let Ok(Err(error)) = timeout_at(deadline, flush).await {
            tracing::debug!(%error, "could not write the history");
        }
    }
}
