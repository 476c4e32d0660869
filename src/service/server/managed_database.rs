//! One database that the service maintains, with its scheduler, its observer and their state.
//!
//! The tasks of a database share state with the HTTP handlers only through [`ManagedDatabase`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::OptionFuture};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    observer::{Observer, Snapshots},
    scheduler::{self, Runs},
    set_up,
    watchdog::Watchdog,
    webhook::Webhook,
};
use crate::service::{
    config::Config,
    error::{Error, ErrorKind, Result},
    health::{Snapshot, check},
    inbox::QualifiedName,
    postgres::Heartbeat,
    run::Context,
};

/// The most HTTP requests that may use the database at once. Each opens its own connection.
const MAX_REQUESTS: usize = 4;
/// The health checks begin after this time, even if the first `init` is still waiting.
const INIT_WAIT: Duration = Duration::from_secs(30);
/// How long an answer about all databases waits for those that have had no health check yet.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(2);

pub(super) type Tasks = JoinSet<()>;

#[derive(Clone)]
pub(super) struct ManagedDatabase {
    pub(super) context: Context,
    pub(super) runs: Runs,
    pub(super) watchdog: Watchdog,
    snapshots: Snapshots,
    requests: Arc<Semaphore>,
}

/// All databases of the service, sorted by name. There is at least one.
pub(super) type Databases = Arc<[ManagedDatabase]>;

impl ManagedDatabase {
    /// Spawns the scheduler and the observer. They end when `context.stop` is cancelled.
    pub(super) fn start(
        context: Context,
        config: &Config,
        webhook: Option<Webhook>,
        with_init: bool,
        tasks: &mut Tasks,
    ) -> Self {
        let watchdog = Watchdog::default();
        let watched = |heartbeat: &Heartbeat| {
            let mut context = context.clone();
            context.database.heartbeat = heartbeat.clone();
            context
        };
        let cron = &config.schedule.cron;
        let (runs, scheduler) = scheduler::new(watched(&watchdog.scheduler), cron.clone());
        let (observer, snapshots) = Observer::new(
            watched(&watchdog.observer),
            cron.clone(),
            runs.clone(),
            webhook,
        );
        let (own, interval) = (watched(&watchdog.scheduler), config.observer.interval());
        let work = async move {
            // Try `init` before the first health check, which would otherwise raise a false alarm.
            let has_tried = CancellationToken::new();
            let first_attempt = with_init.then(|| has_tried.clone().drop_guard());
            let set_up = first_attempt.map(|guard| set_up::init_if_needed(&own, guard));
            let has_tried = || timeout(INIT_WAIT * u32::from(with_init), has_tried.cancelled());
            tokio::join!(
                OptionFuture::from(set_up),
                has_tried().then(|_| scheduler),
                own.stop
                    .run_until_cancelled(has_tried().then(|_| observer.run(interval))),
            );
        };
        tasks.spawn(work.instrument(context.database.span()));
        Self {
            context,
            runs,
            watchdog,
            snapshots,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        }
    }

    /// The name of its section `[databases.NAME]`. `None` for the database of `DATABASE_URL`.
    pub(super) fn name(&self) -> Option<&str> {
        self.context.database.name.as_deref()
    }

    /// The path under which the service has this database's page and API, without a last slash.
    pub(super) fn path(&self) -> String {
        self.name()
            .map_or(String::new(), |name| format!("/databases/{name}"))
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
        command.instrument(self.context.database.span()).await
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

/// The latest snapshot of each database, by its name. The one of `DATABASE_URL` has an empty name.
pub(super) async fn snapshots(databases: &Databases) -> Result<BTreeMap<String, Arc<Snapshot>>> {
    let (mut all, deadline) = (BTreeMap::new(), Instant::now() + FIRST_CHECK_WAIT);
    for database in databases.iter() {
        let snapshot = match timeout_at(deadline, database.snapshot()).await {
            Ok(snapshot) => snapshot?,
            Err(_) if databases.len() == 1 => database.snapshot().await?,
            Err(_) => Arc::new(check::unchecked()),
        };
        all.insert(database.name().unwrap_or_default().into(), snapshot);
    }
    Ok(all)
}
