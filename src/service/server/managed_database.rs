//! One database that the service maintains, with its scheduler, its observer and their state.
//!
//! The tasks of a database share state with the HTTP handlers only through [`ManagedDatabase`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    observer::{Observer, Snapshots},
    scheduler::{Runs, Scheduler},
    set_up::{self, InitMode},
    watchdog::Watchdog,
    webhook::Webhook,
};
use crate::service::{
    config::Config,
    error::{Error, Result},
    health::{Problem, Snapshot, check},
    inbox::QualifiedName,
    postgres::{Audit, Heartbeat, store::runs::StepOutcome},
    run::Context,
};

/// The most HTTP requests that may use the database at once. Each opens its own connection.
const MAX_REQUESTS: usize = 4;

/// The health checks begin after this time, even if the first `init` is still waiting.
const INIT_WAIT: Duration = Duration::from_secs(30);

/// How long a response about all databases waits for those that have had no health check yet.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct ManagedDatabase {
    pub(super) context: Context,
    pub(super) runs: Runs,
    pub(super) watchdog: Watchdog,
    /// Whether the token of the request that has this handle may make changes.
    pub(super) may_change: bool,
    /// Whether the request that has this handle may read neither messages nor the history.
    pub(super) is_anonymous: bool,
    snapshots: Snapshots,
    /// `None` if no webhook is configured.
    webhook_problem: Option<watch::Receiver<Option<Problem>>>,
    requests: Arc<Semaphore>,
}

/// All databases of the service, sorted by name. There is at least one.
pub(super) type Databases = Arc<[ManagedDatabase]>;

/// The latest health check of each database. The database of `DATABASE_URL` has no name.
pub(super) type SnapshotsByName = BTreeMap<Option<String>, Arc<Snapshot>>;

/// The background work for one database.
pub(super) struct Workers {
    context: Context,
    scheduler: Scheduler,
    observer: Observer,
}

impl ManagedDatabase {
    /// Returns the handle for HTTP requests, and the workers that the caller has to spawn.
    pub(super) fn new(
        mut context: Context,
        config: &Config,
        webhook: Option<Webhook>,
    ) -> (Self, Workers) {
        let watchdog = Watchdog::default();
        // Copy the context before `skip_slots`, so that the scheduler still takes slots.
        let scheduler_context = with_heartbeat(&context, &watchdog.scheduler);
        // Only runs and `init` wait for a slot on the server. Health checks and requests do not.
        context.database.skip_slots();
        let observer_context = with_heartbeat(&context, &watchdog.observer);

        let scheduler = Scheduler::new(scheduler_context.clone());
        let runs = scheduler.runs();
        let webhook_problem = webhook.as_ref().map(|webhook| webhook.problem.clone());
        let (observer, snapshots) = Observer::new(
            observer_context,
            config,
            runs.clone(),
            watchdog.clone(),
            webhook,
        );

        let database = Self {
            context,
            runs,
            watchdog,
            may_change: false,
            is_anonymous: false,
            snapshots,
            webhook_problem,
            requests: Arc::new(Semaphore::new(MAX_REQUESTS)),
        };
        let workers = Workers {
            context: scheduler_context,
            scheduler,
            observer,
        };
        (database, workers)
    }

    /// The name of its section `[databases.NAME]`. `None` for the database of `DATABASE_URL`.
    pub(super) fn name(&self) -> Option<&str> {
        self.context.database.name.as_deref()
    }

    /// The prefix of the paths of this database's web UI and API, without a trailing slash. The
    /// database of `DATABASE_URL` is served at the root, so its prefix is empty.
    pub(super) fn path_prefix(&self) -> String {
        match self.name() {
            Some(name) => format!("/databases/{name}"),
            None => String::new(),
        }
    }

    /// Returns the latest health check. Right after startup, it waits for the first one.
    ///
    /// The problems of this process are added here, and not by the observer, which may be stuck.
    /// They therefore never reach the history, which replicas share, and the warning about a failed
    /// post cannot itself cause a post.
    pub(super) async fn snapshot(&self) -> Result<Arc<Snapshot>> {
        let stuck_task = self.watchdog.stuck_task_problem();
        let mut snapshot = if stuck_task.is_some() {
            self.snapshots.latest()
        } else {
            let current = self.snapshots.current().await;
            current.ok_or_else(Error::shutting_down)?
        };

        let webhook = self.webhook_problem.as_ref();
        let failed_post = webhook.and_then(|problem| problem.borrow().clone());
        for problem in stuck_task.into_iter().chain(failed_post) {
            Arc::make_mut(&mut snapshot).add_problem(problem);
        }
        if self.is_anonymous {
            hide_records(Arc::make_mut(&mut snapshot));
        }
        Ok(snapshot)
    }

    /// The context for a command on one inbox, or on all. The history records the reason.
    pub(super) fn command_context(
        &self,
        inbox: Option<QualifiedName>,
        reason: impl Into<String>,
    ) -> Context {
        let mut context = self.context_for(inbox);
        context.audit = Audit::new(context.audit.actor, Some(reason.into()));
        context
    }

    /// The context for a request that needs no reason, on one inbox or on all.
    pub(super) fn context_for(&self, inbox: Option<QualifiedName>) -> Context {
        self.context.clone().limited_to(inbox)
    }

    /// Starts a run for the request that has this handle. See [`Runs::start_for_operator`].
    pub(super) async fn start_run(&self, remove_only: Option<Vec<QualifiedName>>) -> Result<i64> {
        let contact = self.context.database.contact.clone();
        self.runs.start_for_operator(remove_only, contact).await
    }

    /// Runs a command, after waiting until fewer than [`MAX_REQUESTS`] others are running.
    pub(super) async fn execute<T>(&self, command: impl Future<Output = T>) -> T {
        // This cannot fail, because the semaphore is never closed.
        let _permit = self.requests.acquire().await;
        command.instrument(self.context.database.span()).await
    }

    /// Runs a command and waits for a new health check, so the client's next read sees the change.
    /// If the command fails, its error is returned at once.
    pub(super) async fn execute_and_refresh<T, E>(
        &self,
        command: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let output = self.execute(command).await?;
        self.snapshots.refresh().await;
        Ok(output)
    }
}

impl Workers {
    /// Spawns the scheduler and the observer. They end when the context's `stop` is cancelled.
    pub(super) fn spawn(self, tasks: &mut JoinSet<()>, init_mode: InitMode) {
        let span = self.context.database.span();
        match init_mode {
            InitMode::IfNeeded => tasks.spawn(self.run_with_init().instrument(span)),
            InitMode::Never => tasks.spawn(self.run().instrument(span)),
        };
    }

    async fn run(self) {
        // The observer is cancelled at shutdown. The scheduler watches `stop` itself, so that a run
        // in progress is not dropped in the middle of a statement.
        let observer = self.context.stop.run_until_cancelled(self.observer.run());
        tokio::join!(self.scheduler.run(), observer);
    }

    /// Tries `init` before the first health check, which would otherwise raise a false alarm.
    async fn run_with_init(self) {
        let context = self.context.clone();
        let first_attempt = CancellationToken::new();
        let init = set_up::init_if_needed(&context, first_attempt.clone().drop_guard());
        let workers = async {
            let _ = timeout(INIT_WAIT, first_attempt.cancelled()).await;
            self.run().await;
        };
        tokio::join!(init, workers);
    }
}

/// Removes the history from a snapshot, the reasons for its pause and its holds, and the values of
/// messages that its errors may quote.
fn hide_records(snapshot: &mut Snapshot) {
    snapshot.events.clear();
    for problem in &mut snapshot.problems {
        problem.hide_values();
    }
    if let Some(pause) = &mut snapshot.paused {
        pause.reason.clear();
    }
    for inbox in &mut snapshot.inboxes {
        let of_partitions = inbox.partitions.iter_mut().flat_map(|it| &mut it.hold);
        for reason in inbox.holds.values_mut().chain(of_partitions) {
            reason.clear();
        }
    }
    if let Some(run) = &mut snapshot.last_run {
        run.error = run.error.as_ref().map(Error::without_values);
        for step in &mut run.steps {
            if let StepOutcome::Failed(error) | StepOutcome::Kept(error) = &mut step.outcome {
                *error = error.without_values();
            }
        }
    }
}

/// Returns a context whose sessions report their activity to this heartbeat.
fn with_heartbeat(context: &Context, heartbeat: &Heartbeat) -> Context {
    let mut context = context.clone();
    context.database.heartbeat = heartbeat.clone();
    context
}

/// Returns the latest health check of each database. Among several databases, one whose first
/// check is slow is reported as unchecked, so that it does not hide the others.
pub(super) async fn snapshots(databases: &Databases) -> Result<SnapshotsByName> {
    let deadline = Instant::now() + FIRST_CHECK_WAIT;
    let mut snapshots = BTreeMap::new();
    for database in databases.iter() {
        let snapshot = match timeout_at(deadline, database.snapshot()).await {
            Ok(snapshot) => snapshot?,
            Err(_) if databases.len() == 1 => database.snapshot().await?,
            Err(_) => Arc::new(check::unchecked_snapshot()),
        };
        snapshots.insert(database.name().map(str::to_owned), snapshot);
    }
    Ok(snapshots)
}
