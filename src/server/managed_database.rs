//! One database that the service maintains, with its scheduler, its observer and their state.
//!
//! The tasks of a database share state with the HTTP handlers only through [`ManagedDatabase`].

use std::sync::Arc;

use tokio::{sync::Semaphore, task::JoinSet};
use tokio_util::sync::CancellationToken;

use super::{
    observer::{Observer, Snapshots},
    scheduler::{self, Runs},
    watchdog::Watchdog,
    webhook,
};
use crate::{
    config::Config,
    error::{Error, ErrorKind, Result},
    health::Snapshot,
    inbox::QualifiedName,
    postgres::Heartbeat,
    run::Context,
};

/// The most HTTP requests that may use the database at once. Each opens its own connection.
const MAX_REQUESTS: usize = 4;

pub(super) type Tasks = JoinSet<anyhow::Result<()>>;

#[derive(Clone)]
pub(super) struct ManagedDatabase {
    pub(super) context: Context,
    pub(super) runs: Runs,
    pub(super) watchdog: Watchdog,
    snapshots: Snapshots,
    requests: Arc<Semaphore>,
}

impl ManagedDatabase {
    /// Spawns the scheduler, observer and webhook tasks. They end when `context.stop` is cancelled.
    pub(super) fn start(context: Context, config: &Config, tasks: &mut Tasks) -> Self {
        let watchdog = Watchdog::default();
        let watched = |heartbeat: &Heartbeat| {
            let mut context = context.clone();
            context.database.heartbeat = heartbeat.clone();
            context
        };
        let (runs, scheduler) = scheduler::new(watched(&watchdog.scheduler), &config.schedule.cron);
        tasks.spawn(scheduler);
        let (observer, snapshots) = Observer::new(
            watched(&watchdog.observer),
            config.schedule.cron.clone(),
            runs.clone(),
        );
        tasks.spawn(until(
            context.stop.clone(),
            observer.run(config.observer.interval()),
        ));
        if let Some(url) = config.webhook.url.clone() {
            let webhook = webhook::run(url, context.database.clone(), snapshots.clone());
            tasks.spawn(until(context.stop.clone(), webhook));
        }
        Self {
            context,
            runs,
            watchdog,
            snapshots,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        }
    }

    pub(super) async fn snapshot(&self) -> Result<Arc<Snapshot>> {
        let snapshot = self.snapshots.clone().current().await;
        snapshot.ok_or_else(|| Error::new(ErrorKind::Unreachable, "The service is shutting down"))
    }

    pub(super) fn context(
        &self,
        inbox: Option<QualifiedName>,
        reason: impl Into<String>,
    ) -> Context {
        let mut context = self.context.clone().limited_to(inbox);
        context.audit.reason = reason.into();
        context
    }

    /// Runs a command, after waiting until fewer than [`MAX_REQUESTS`] others are running.
    pub(super) async fn request<T>(&self, command: impl Future<Output = T>) -> T {
        let _permit = self.requests.acquire().await;
        command.await
    }

    /// Runs a command and waits for a new health check, so the client's next read sees the change.
    pub(super) async fn change<T, E>(
        &self,
        command: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let result = self.request(command).await?;
        self.snapshots.refresh().await;
        Ok(result)
    }
}

/// Runs a task until `stop` is cancelled. The task must be safe to drop at any await point.
async fn until(
    stop: CancellationToken,
    task: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    stop.run_until_cancelled(task).await.unwrap_or(Ok(()))
}
