//! Starts maintenance runs: at startup, on the cron schedule, and on request from another task.
//!
//! One task executes the runs of a database in sequence. The cron job only sends it a request,
//! because tokio-cron-scheduler lets jobs overlap, and never starts a job again after a panic.

use std::time::Duration;

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};
use tokio_cron_scheduler::{Job, JobScheduler};
use tracing::Instrument;

use crate::clock;
use crate::service::{
    adopt,
    config::Cron,
    error::{Error, Result},
    postgres::RunRecord,
    run::{Context, Run, Trigger},
};

/// How often the idle scheduler sends a heartbeat, so that `/livez` does not report it as stuck.
const IDLE_HEARTBEAT: Duration = Duration::from_secs(10);

/// A handle through which other tasks start maintenance runs and wait for them.
#[derive(Clone)]
pub(super) struct Runs {
    requests: mpsc::UnboundedSender<Request>,
    state: watch::Sender<Progress>,
}

/// A request for a maintenance run. All requests that are queued when a run begins share that run.
#[derive(Default)]
struct Request {
    is_from_cron: bool,
    /// Receives the run's id when the run begins. Set only for requests from an operator.
    begun: Option<oneshot::Sender<Result<i64>>>,
    /// Dropped when the run ends, which wakes the task that waits for it.
    _ended: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Progress {
    running: Option<i64>,
    last_error: Option<Error>,
}

pub(super) fn new(context: Context, cron: Cron) -> (Runs, impl Future<Output = ()>) {
    let (requests, queue) = mpsc::unbounded_channel();
    let runs = Runs {
        requests,
        state: watch::Sender::default(),
    };
    (runs.clone(), runs.serve(context, cron, queue))
}

/// Requests a run of each database at the times of the schedule.
pub(super) async fn start_cron(cron: &Cron, databases: Vec<Runs>) -> anyhow::Result<JobScheduler> {
    let job = Job::new(cron.pattern(), move |_, _| {
        for runs in &databases {
            let _ = runs.requests.send(Request {
                is_from_cron: true,
                ..Request::default()
            });
        }
    })?;
    let jobs = JobScheduler::new().await?;
    jobs.add(job).await?;
    jobs.start().await?;
    Ok(jobs)
}

impl Runs {
    /// Starts a run for an operator, unless one is in progress, and returns the run's id. An
    /// operator's run also retries failed steps whose backoff has not ended.
    pub(super) async fn request(&self) -> Result<i64> {
        let (sender, begun) = oneshot::channel();
        let running = self.state.borrow().running;
        if let Some(id) = running {
            return Ok(id);
        }
        let _ = self.requests.send(Request {
            begun: Some(sender),
            ..Request::default()
        });
        let stopped = |_| Err(Error::refused("inboxd is shutting down", "Try again later"));
        begun.await.unwrap_or_else(stopped)
    }

    /// Requests a new run and waits for its end. A run in progress may have missed a recent change.
    pub(super) async fn run_to_end(&self) {
        let (sender, ended) = oneshot::channel();
        let _ = self.requests.send(Request {
            _ended: Some(sender),
            ..Request::default()
        });
        let _ = ended.await;
    }

    /// Returns a future that is ready once a run has ended after this call.
    pub(super) fn next_end(&self) -> impl Future<Output = ()> + use<> {
        let mut state = self.state.subscribe();
        async move { drop(state.changed().await) }
    }

    /// Returns the error of the last maintenance run, if it failed or could not begin.
    pub(super) fn last_error(&self) -> Option<Error> {
        self.state.borrow().last_error.clone()
    }

    async fn serve(
        self,
        context: Context,
        cron: Cron,
        mut queue: mpsc::UnboundedReceiver<Request>,
    ) {
        let remove_watch = adopt::remove_abandoned_watch(&context.database);
        context.stop.run_until_cancelled(remove_watch).await;
        let mut waiting = vec![Request::default()];
        while !context.stop.is_cancelled() {
            if !waiting.is_empty() {
                let trigger = trigger(&waiting, &cron);
                let last_error = self.run_once(&context, trigger, &mut waiting).await.err();
                self.state.send_replace(Progress {
                    running: None,
                    last_error,
                });
                waiting.clear();
            }
            tokio::select! {
                _ = queue.recv_many(&mut waiting, usize::MAX) => {}
                () = sleep(IDLE_HEARTBEAT) => context.database.heartbeat.beat(),
                () = context.stop.cancelled() => {}
            }
        }
    }

    async fn run_once(
        &self,
        context: &Context,
        trigger: Trigger,
        requests: &mut [Request],
    ) -> Result<RunRecord> {
        let run = Run::begin(context, trigger).await;
        let id = run.as_ref().map(|run| run.id).map_err(Error::clone);
        // Return `false` so as not to wake the callers of `next_end`: the run has only begun.
        self.state.send_if_modified(|state| {
            state.running = id.clone().ok();
            false
        });
        for operator in requests
            .iter_mut()
            .filter_map(|request| request.begun.take())
        {
            let _ = operator.send(id.clone());
        }
        // Spawn the run as a separate task, so that a panic in it does not end the scheduler.
        let result = tokio::spawn(run?.finish().in_current_span()).await;
        result.unwrap_or_else(|panic| Err(Error::bug(panic)))
    }
}

/// A run counts as scheduled for ten minutes after each time of the schedule. So a restart does not
/// miss that time, and the run that closes a day can freeze it while its pages are in memory.
fn trigger(requests: &[Request], cron: &Cron) -> Trigger {
    if requests.iter().any(|request| request.begun.is_some()) {
        Trigger::Operator
    } else if requests.iter().any(|request| request.is_from_cron)
        || cron.has_just_fired(clock::now())
    {
        Trigger::Schedule
    } else {
        Trigger::Service
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::postgres::{ConnectionString, Database};

    #[tokio::test(start_paused = true)]
    async fn the_heartbeat_goes_on_without_a_database_and_ends_with_the_scheduler() {
        let url = ConnectionString::parse("postgres://?host=/nowhere", |_| None).unwrap();
        let database = Database::new(None, url);
        let context = Context::new(database.clone(), Default::default(), Default::default());
        let task = tokio::spawn(new(context, Cron::default()).1);
        for is_stuck in [false, true] {
            sleep(Duration::from_secs(300)).await;
            assert_eq!(database.heartbeat.age() > IDLE_HEARTBEAT, is_stuck);
            task.abort();
        }
    }
}
