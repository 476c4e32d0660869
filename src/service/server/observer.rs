//! The observer task: repeats the health check, and publishes the latest result as a snapshot.
//!
//! If maintenance can fix a problem, the observer starts a run before it reports the problem.

use std::{borrow::Cow, future::pending, sync::Arc, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    rates::Rates,
    recorder::Recorder,
    run_reason::{self, RunReason, Throttle},
    scheduler::Runs,
    watchdog::{self, Watchdog},
    webhook::Webhook,
};
use crate::clock;
use crate::service::{
    config::Config,
    error::{Error, ErrorKind, Result},
    health::{
        Problem, ProblemKind, Snapshot,
        check::{Checked, Checker, mark_unreadable},
        connections,
    },
    run::Context,
};

/// The time limit of a health check. With the default interval, snapshots are under 15 seconds old.
const TIMEOUT: Duration = Duration::from_secs(9);

/// The part of [`TIMEOUT`] that is reserved for checking again after a run has attempted a repair.
const SECOND_CHECK: Duration = Duration::from_secs(2);

/// One check's time budget for test inserts. With many inboxes, the rest wait for later checks.
const TIME_FOR_TESTS: Duration = Duration::from_secs(1);

/// A renewal of the connection is due this often, because its address may lead to another server.
const RENEWAL_INTERVAL: TimeDelta = TimeDelta::minutes(10);

/// The renewal of the connection delays the next health check by at most this time.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(4);

/// How many requests for a new health check can be queued. Further callers wait for a free place.
const MAX_QUEUED_REFRESHES: usize = 8;

/// A caller of [`Snapshots::refresh`]. Dropping this sender wakes it.
type Waiter = oneshot::Sender<()>;

/// A handle through which other tasks read the result of the latest health check.
#[derive(Clone)]
pub(super) struct Snapshots {
    latest: watch::Receiver<Option<Arc<Snapshot>>>,
    refreshes: mpsc::Sender<Waiter>,
}

impl Snapshots {
    /// Returns the latest snapshot. Right after startup, it waits for the first health check.
    /// `None` if the observer has ended before that.
    pub(super) async fn current(&self) -> Option<Arc<Snapshot>> {
        let mut latest = self.latest.clone();
        let snapshot = latest.wait_for(Option::is_some).await.ok()?;
        snapshot.clone()
    }

    /// Returns the latest snapshot without waiting. It is empty before the first health check.
    pub(super) fn latest(&self) -> Arc<Snapshot> {
        self.latest.borrow().clone().unwrap_or_default()
    }

    /// Requests a new health check, and waits until its result is published.
    pub(super) async fn refresh(&self) {
        let (waiter, dropped) = oneshot::channel();
        if self.refreshes.send(waiter).await.is_ok() {
            // Nothing is sent. The observer drops the waiter, so the result is always an error.
            let _ = dropped.await;
        }
    }
}

pub(super) struct Observer {
    context: Context,
    interval: Duration,
    runs: Runs,
    watchdog: Watchdog,
    latest: watch::Sender<Option<Arc<Snapshot>>>,
    refreshes: mpsc::Receiver<Waiter>,
    /// Owns the connection that is kept from one health check to the next.
    checker: Option<Checker>,
    /// The database that the checker is connected to. `None` before the first check.
    target: Option<String>,
    last_renewal_attempt: DateTime<Utc>,
    /// When a health check last found the database unreadable or read-only.
    last_outage: Option<Instant>,
    recorder: Recorder,
    webhook: Option<Webhook>,
    rates: Rates,
    throttle: Throttle,
}

impl Observer {
    pub(super) fn new(
        context: Context,
        config: &Config,
        runs: Runs,
        watchdog: Watchdog,
        webhook: Option<Webhook>,
    ) -> (Self, Snapshots) {
        let (latest_sender, latest_receiver) = watch::channel(None);
        let (refresh_sender, refresh_receiver) = mpsc::channel(MAX_QUEUED_REFRESHES);
        let observer = Self {
            context,
            interval: config.observer.interval(),
            runs,
            watchdog,
            latest: latest_sender,
            refreshes: refresh_receiver,
            checker: None,
            target: None,
            last_renewal_attempt: clock::now(),
            last_outage: None,
            recorder: Recorder::new(),
            webhook,
            rates: Rates::default(),
            throttle: Throttle::default(),
        };
        let snapshots = Snapshots {
            latest: latest_receiver,
            refreshes: refresh_sender,
        };
        (observer, snapshots)
    }

    /// Checks health in a loop: after each interval, on request, and after each maintenance run.
    pub(super) async fn run(mut self) {
        let mut waiters = Vec::new();
        loop {
            // Collect the waiters first: each needs a check that begins after its request.
            while let Ok(waiter) = self.refreshes.try_recv() {
                waiters.push(waiter);
            }
            // Subscribe before the check, so that a run that ends during it is not missed.
            let run_ended = self.runs.next_end();

            let snapshot = Arc::new(self.take_snapshot().await);
            self.latest.send_replace(Some(Arc::clone(&snapshot)));
            // Dropping the waiters wakes them.
            waiters.clear();
            self.update_webhook(&snapshot).await;
            if let Ok(Err(error)) = timeout(RENEWAL_TIMEOUT, self.renew_connection()).await {
                tracing::debug!(%error, "could not renew the health check's database connection");
            }

            tokio::select! {
                () = sleep(self.interval) => {}
                waiter = self.refreshes.recv() => waiters.extend(waiter),
                () = run_ended => {}
                // The next update saves the post, and sends any change that had to wait for it.
                () = end_of_post(self.webhook.as_ref()) => {}
            }
        }
    }

    /// Checks health, records the changes, and returns the snapshot to publish.
    async fn take_snapshot(&mut self) -> Snapshot {
        let deadline = Instant::now() + TIMEOUT;
        let result = self.check_and_repair(deadline).await;

        let is_available = result
            .as_ref()
            .is_ok_and(|checked| !checked.observation.server.is_read_only);
        if !is_available {
            self.last_outage = Some(Instant::now());
        }

        let mut snapshot = match result {
            Ok(Checked { mut snapshot, .. }) => {
                self.add_scheduler_problems(&mut snapshot);
                snapshot
            }
            Err(error) => mark_unreadable(self.last_snapshot(), &error, &self.context),
        };
        let paused_until = snapshot.paused.as_ref().map(|pause| pause.until);
        snapshot.schedule = Some(self.context.cron.to_string());
        snapshot.next_run_at = self.context.cron.next_run(clock::now(), paused_until);
        self.record_changes(&mut snapshot, deadline).await;
        snapshot
    }

    /// Checks health. If maintenance is needed, starts a run and checks again afterwards. This
    /// repeats for as long as the [`Throttle`] allows another run.
    async fn check_and_repair(&mut self, deadline: Instant) -> Result<Checked> {
        let mut result = self.check(deadline).await;
        while self.throttle.try_start(self.reasons_to_run(&result)) {
            // A run that takes too long continues in the background.
            let _ = timeout_at(deadline - SECOND_CHECK, self.runs.run_to_end()).await;
            // If this check fails or runs out of time, the earlier result is reported.
            if let Ok(checked) = self.check(deadline).await {
                result = Ok(checked);
            }
        }
        result
    }

    /// Runs one health check. A connection that fails, times out or is read-only is not reused.
    async fn check(&mut self, deadline: Instant) -> Result<Checked> {
        self.disconnect_if_target_changed();
        let attempt = check_or_reconnect(self.checker.take(), &self.context);
        let Ok(result) = timeout_at(deadline, attempt).await else {
            return Err(Error::no_answer(TIMEOUT));
        };
        let (checker, mut checked) = result?;

        self.rates.update(
            &checked.observation,
            &checker.statistics,
            &mut checked.snapshot.inboxes,
        );
        if !checked.observation.server.is_read_only {
            self.checker = Some(checker);
        }
        Ok(checked)
    }

    /// Drops the connection if the file with the URL names another database now.
    fn disconnect_if_target_changed(&mut self) {
        let target = Some(self.context.database.to_string());
        if target != self.target {
            self.checker = None;
            self.target = target;
        }
    }

    /// Replaces the connection after [`RENEWAL_INTERVAL`], and whenever its backend has grown, to
    /// free that memory on the server.
    ///
    /// Both connections are open for a moment, so the renewal needs a slot. Without a free slot, it
    /// is tried again after the next check. After a failure, the old connection stays until the
    /// next renewal is due.
    async fn renew_connection(&mut self) -> Result<()> {
        let database = &self.context.database;
        let now = clock::now();
        let is_old = (now - self.last_renewal_attempt).abs() >= RENEWAL_INTERVAL;
        if let Some(checker) = &mut self.checker
            && (checker.has_large_backend || is_old)
            && let Some(_slot) = database.try_slot()
        {
            checker.has_large_backend = false;
            self.last_renewal_attempt = now;
            let mut session = database.connect_without_slot().await?;
            // Health checks never keep a read-only connection, so the old one stays.
            if session.backend.is_read_only {
                return Ok(());
            }
            if let Some(webhook) = &self.webhook {
                webhook
                    .hand_over_lock(&mut checker.session, &mut session)
                    .await?;
            }
            checker.session = session;
        }
        Ok(())
    }

    /// Returns the reasons to start a run now. There are none if the database is read-only or
    /// unreadable, because a run would fail too. The exception is an incomplete schema `inboxd`.
    fn reasons_to_run(&self, result: &Result<Checked>) -> Vec<RunReason> {
        let checked = match result {
            Ok(checked) => checked,
            Err(error)
                if matches!(
                    error.kind,
                    ErrorKind::NotInitialized | ErrorKind::NewDatabase
                ) =>
            {
                return vec![RunReason::NotInitialized(error.clone())];
            }
            Err(_) => return Vec::new(),
        };
        if checked.observation.server.is_read_only {
            return Vec::new();
        }

        let mut reasons = run_reason::from_inboxes(&self.context, checked);
        if self.overdue_problem(&checked.snapshot).is_some() {
            reasons.push(RunReason::Overdue);
        }
        if self.runs.last_error().is_some() {
            reasons.push(RunReason::LastRunFailed);
        }
        reasons
    }

    /// Adds the problems that only the service knows: its runs are overdue, or leave no record.
    fn add_scheduler_problems(&self, snapshot: &mut Snapshot) {
        if let Some(problem) = self.overdue_problem(snapshot) {
            snapshot.add_scheduler_problem(problem);
        }

        // Skip a failure from before the end of the last outage: that outage was already reported.
        if let Some(failure) = self.runs.unrecorded_run()
            && self.last_outage.is_none_or(|outage| outage < failure.at)
        {
            let mut problem = if failure.has_begun {
                connections::unrecorded_runs_problem(&failure.error)
            } else {
                connections::failed_start_problem(&failure.error)
            };
            problem.since = snapshot.observed_at.unwrap_or_default();
            // Remove the failure of an earlier run. Both problems are of the same kind, so the
            // history would confuse them.
            snapshot
                .problems
                .retain(|other| other.kind != ProblemKind::RunFailed);
            snapshot.add_scheduler_problem(problem);
        }
    }

    fn overdue_problem(&self, snapshot: &Snapshot) -> Option<Problem> {
        watchdog::overdue_problem(snapshot, &self.context.cron, self.runs.last_error())
    }

    /// The snapshot that was published last, or an empty one.
    fn last_snapshot(&self) -> Snapshot {
        self.latest.borrow().as_deref().cloned().unwrap_or_default()
    }

    /// Writes the changes of health to the log and to the history.
    async fn record_changes(&mut self, snapshot: &mut Snapshot, deadline: Instant) {
        self.recorder.note_problems(snapshot);

        // Without a writable connection, the changes stay queued for a later check.
        let Some(checker) = &mut self.checker else {
            return;
        };
        let flush = self.recorder.flush(&mut checker.session, snapshot);
        // If the history cannot be written now, the next health check retries.
        if let Ok(Err(error)) = timeout_at(deadline, flush).await {
            tracing::debug!(%error, "could not write to the history, and will retry");
        }
    }

    async fn update_webhook(&mut self, snapshot: &Snapshot) {
        let Some(webhook) = &self.webhook else {
            return;
        };
        let mut snapshot = Cow::Borrowed(snapshot);
        if let Some(stuck_scheduler) = self.watchdog.stuck_task_problem() {
            snapshot.to_mut().add_problem(stuck_scheduler);
        }
        let session = self.checker.as_mut().map(|checker| &mut checker.session);
        webhook
            .update(&self.context.database, session, &snapshot)
            .await;
    }
}

/// Runs a health check on the connection of the last one. If that fails, tries a new connection.
async fn check_or_reconnect(
    last_checker: Option<Checker>,
    context: &Context,
) -> Result<(Checker, Checked)> {
    let mut blockages = None;
    if let Some(mut checker) = last_checker {
        match checker.check(context).await {
            Ok(checked) => return Ok((checker, checked)),
            Err(_) => blockages = Some(checker.into_blockages()),
        }
    }

    let session = context.database.connect().await?;
    let mut checker = Checker::new(session, TIME_FOR_TESTS);
    if let Some(blockages) = blockages {
        checker.continue_blockages(blockages);
    }
    let checked = checker.check(context).await?;
    Ok((checker, checked))
}

/// Waits for the end of a post. Never returns if there is no webhook.
async fn end_of_post(webhook: Option<&Webhook>) {
    match webhook {
        Some(webhook) => webhook.wait_for_post().await,
        None => pending().await,
    }
}
