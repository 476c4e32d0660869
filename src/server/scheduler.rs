//! Runs the maintenance: on schedule, at the start, and on request. One worker does one run at a
//! time.
//!
//! The scheduler's job only wakes the worker. tokio-cron-scheduler lets runs overlap, and stops a
//! job that panics for ever.

use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio_cron_scheduler::{Job, JobScheduler};
use tokio_util::sync::CancellationToken;

use crate::{
    config::cron::Cron,
    inbox::Replica,
    maintenance::run::Run,
    postgres::{Database, DbError, Heartbeat},
};

const IDLE_HEARTBEAT: Duration = Duration::from_secs(10);

/// Starts runs, from any task.
#[derive(Clone)]
pub(crate) struct Worker {
    wake: mpsc::Sender<()>,
    progress: watch::Receiver<Progress>,
}

/// What the worker has done so far.
#[derive(Clone, Default)]
struct Progress {
    /// Runs that began, or could not.
    attempts: u64,
    /// The number of the last run in the history; `None` if it could not begin.
    id: Option<i64>,
    is_running: bool,
    error: Option<DbError>,
}

impl Worker {
    /// Starts a run, unless one works already, and returns its number.
    ///
    /// # Errors
    /// If it cannot be recorded.
    pub(crate) async fn start(&mut self) -> Result<i64, DbError> {
        let before = self.progress.borrow().clone();
        let mut progress = before.clone();
        if !before.is_running {
            // A full channel has woken it already.
            let _ = self.wake.try_send(());
            if let Ok(next) = self
                .progress
                .wait_for(|next| next.attempts > before.attempts)
                .await
            {
                progress = next.clone();
            }
        }
        progress.id.ok_or_else(|| {
            progress
                .error
                .unwrap_or_else(|| DbError::refused("the service shuts down", "Try again later"))
        })
    }

    /// Does a run from its beginning to its end. One that works already may have looked too early.
    pub(crate) async fn run(&mut self) {
        let _ = self
            .progress
            .wait_for(|progress| !progress.is_running)
            .await;
        if self.start().await.is_ok() {
            let _ = self
                .progress
                .wait_for(|progress| !progress.is_running)
                .await;
        }
        self.progress.mark_unchanged();
    }

    /// Waits until the next run has ended.
    pub(crate) async fn run_ended(&mut self) {
        loop {
            if self.progress.changed().await.is_err() {
                return std::future::pending().await;
            }
            if !self.progress.borrow_and_update().is_running {
                return;
            }
        }
    }

    /// Why the last run failed.
    pub(crate) fn last_error(&self) -> Option<DbError> {
        self.progress.borrow().error.clone()
    }
}

/// The task that runs the maintenance.
pub(crate) struct Scheduler {
    database: Database,
    replica: Replica,
    heartbeat: Heartbeat,
    woken: mpsc::Receiver<()>,
    wake: mpsc::Sender<()>,
    progress: watch::Sender<Progress>,
}

impl Scheduler {
    /// A scheduler, and the handle that starts runs beside it.
    pub(crate) fn new(
        database: &Database,
        replica: Replica,
        heartbeat: Heartbeat,
    ) -> (Self, Worker) {
        let (wake, woken) = mpsc::channel(1);
        let (sender, progress) = watch::channel(Progress::default());
        let scheduler = Self {
            database: database.with_heartbeat(&heartbeat),
            replica,
            heartbeat,
            woken,
            wake: wake.clone(),
            progress: sender,
        };
        (scheduler, Worker { wake, progress })
    }

    /// Does a run now and whenever the pattern fires. After `shutdown` the current step still ends.
    ///
    /// # Errors
    /// If the scheduler does not accept the pattern.
    pub(crate) async fn run(
        mut self,
        cron: Cron,
        shutdown: CancellationToken,
    ) -> anyhow::Result<()> {
        let mut jobs = JobScheduler::new().await?;
        let wake = self.wake.clone();
        let job = Job::new(cron.pattern(), move |_, _| {
            let _ = wake.try_send(());
        })?;
        jobs.add(job).await?;
        jobs.start().await?;
        let _ = self.wake.try_send(());
        loop {
            tokio::select! {
                _ = self.woken.recv() => self.run_once(&shutdown).await,
                () = tokio::time::sleep(IDLE_HEARTBEAT) => self.heartbeat.beat(),
                () = shutdown.cancelled() => break,
            }
        }
        jobs.shutdown().await?;
        Ok(())
    }

    async fn run_once(&self, shutdown: &CancellationToken) {
        let begun = Run::begin(&self.database, &self.replica, shutdown).await;
        self.progress.send_modify(|progress| {
            *progress = Progress {
                attempts: progress.attempts + 1,
                id: begun.as_ref().ok().map(|run| run.id),
                is_running: begun.is_ok(),
                error: begun.as_ref().err().cloned().or(progress.error.take()),
            }
        });
        let Ok(run) = begun else { return };
        // In a task of its own a panic ends the run, and not the worker.
        let result = tokio::spawn(run.finish()).await;
        let error = match result {
            Ok(result) => result.err(),
            Err(panic) => {
                tracing::error!("a maintenance run ended with a panic");
                Some(DbError::refused(
                    panic.to_string(),
                    "Report this as a bug of inboxd",
                ))
            }
        };
        self.progress.send_modify(|progress| {
            progress.is_running = false;
            progress.error = error;
        });
    }
}
