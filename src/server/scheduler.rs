//! Runs the maintenance: on schedule, at the start, and on request. One worker does one run at a
//! time.
//!
//! The scheduler's job only wakes the worker. tokio-cron-scheduler lets runs overlap, and never
//! starts a job again after a panic.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::sync::{mpsc, watch};
use tokio_cron_scheduler::{Job, JobScheduler};

use crate::{
    config::Cron,
    error::{Error, Result},
    run::{Context, Run},
};

const IDLE_HEARTBEAT: Duration = Duration::from_secs(10);

/// Starts runs, from any task.
#[derive(Clone)]
pub(super) struct Runs {
    wake: mpsc::Sender<()>,
    /// Whether an operator has asked for the next run.
    is_requested: Arc<AtomicBool>,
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
    error: Option<Error>,
}

impl Runs {
    /// Starts a run for an operator, which also tries the steps that the service has postponed.
    pub(super) async fn request(&mut self) -> Result<i64> {
        self.is_requested.store(true, Ordering::SeqCst);
        self.start().await
    }

    /// Starts a run, unless one is in progress, and returns its number.
    async fn start(&mut self) -> Result<i64> {
        let mut progress = self.progress.borrow().clone();
        if !progress.is_running {
            // If the channel is full, the worker has been woken already.
            let _ = self.wake.try_send(());
            let has_begun = |next: &Progress| next.attempts > progress.attempts;
            if let Ok(next) = self.progress.wait_for(has_begun).await {
                progress = next.clone();
            }
        }
        progress.id.ok_or_else(|| {
            progress
                .error
                .unwrap_or_else(|| Error::refused("inboxd is shutting down", "Try again later"))
        })
    }

    /// Starts a new run and waits for its end. A run in progress may have observed too early.
    pub(super) async fn run_to_end(&mut self) {
        let is_idle = |progress: &Progress| !progress.is_running;
        let _ = self.progress.wait_for(is_idle).await;
        if self.start().await.is_ok() {
            let _ = self.progress.wait_for(is_idle).await;
        }
        self.progress.mark_unchanged();
    }

    /// Waits until the next run has ended.
    pub(super) async fn run_ended(&mut self) {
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
    pub(super) fn last_error(&self) -> Option<Error> {
        self.progress.borrow().error.clone()
    }
}

/// The task that runs the maintenance.
pub(super) struct Scheduler {
    context: Context,
    runs: Runs,
    woken: mpsc::Receiver<()>,
    progress: watch::Sender<Progress>,
}

impl Scheduler {
    /// A scheduler, and the handle that starts runs outside the schedule.
    pub(super) fn new(context: Context) -> (Self, Runs) {
        let (wake, woken) = mpsc::channel(1);
        let progress = watch::Sender::default();
        let runs = Runs {
            wake,
            is_requested: Arc::default(),
            progress: progress.subscribe(),
        };
        (
            Self {
                context,
                runs: runs.clone(),
                woken,
                progress,
            },
            runs,
        )
    }

    /// Does a run now and whenever the pattern fires. At the shutdown, the current step still ends.
    pub(super) async fn run(mut self, cron: Cron) -> anyhow::Result<()> {
        let mut jobs = JobScheduler::new().await?;
        let wake = self.runs.wake.clone();
        let job = Job::new(cron.pattern(), move |_, _| {
            let _ = wake.try_send(());
        })?;
        jobs.add(job).await?;
        jobs.start().await?;
        let _ = self.runs.wake.try_send(());
        loop {
            tokio::select! {
                _ = self.woken.recv() => self.run_once().await,
                () = tokio::time::sleep(IDLE_HEARTBEAT) => self.context.database.heartbeat.beat(),
                () = self.context.stop.cancelled() => break,
            }
        }
        jobs.shutdown().await?;
        Ok(())
    }

    async fn run_once(&self) {
        let begun = Run::begin(&self.context).await;
        self.progress.send_modify(|progress| {
            *progress = Progress {
                attempts: progress.attempts + 1,
                id: begun.as_ref().ok().map(|run| run.id),
                is_running: begun.is_ok(),
                error: begun.as_ref().err().cloned().or(progress.error.take()),
            }
        });
        let Ok(mut run) = begun else { return };
        run.is_automatic = !self.runs.is_requested.swap(false, Ordering::SeqCst);
        // In a task of its own a panic ends the run, and not the worker.
        let result = tokio::spawn(run.finish()).await;
        let error = match result {
            Ok(result) => result.err(),
            Err(panic) => {
                tracing::error!("a maintenance run ended with a panic");
                Some(Error::refused(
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
