//! Starts maintenance runs: at startup, on the cron schedule, and on request from another task.
//!
//! One task executes all runs in sequence. The cron job only sends it a request, because
//! tokio-cron-scheduler lets jobs overlap, and never starts a job again after a panic.

use std::time::Duration;

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::sleep,
};
use tokio_cron_scheduler::{Job, JobScheduler};

use crate::{
    config::Cron,
    error::{Error, Result},
    postgres::RunRecord,
    run::{Context, Run},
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

pub(super) fn new(
    context: Context,
    cron: &Cron,
) -> (Runs, impl Future<Output = anyhow::Result<()>> + use<>) {
    let (requests, queue) = mpsc::unbounded_channel();
    let runs = Runs {
        requests,
        state: watch::Sender::default(),
    };
    (runs.clone(), runs.serve(context, cron.pattern(), queue))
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
            _ended: None,
        });
        let stopped = |_| Err(Error::refused("inboxd is shutting down", "Try again later"));
        begun.await.unwrap_or_else(stopped)
    }

    /// Requests a new run and waits for its end. A run in progress may have missed a recent change.
    pub(super) async fn run_to_end(&self) {
        let (sender, ended) = oneshot::channel();
        let _ = self.requests.send(Request {
            begun: None,
            _ended: Some(sender),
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
        cron: String,
        mut queue: mpsc::UnboundedReceiver<Request>,
    ) -> anyhow::Result<()> {
        let (mut jobs, requests) = (JobScheduler::new().await?, self.requests.clone());
        let job = Job::new(cron, move |_, _| drop(requests.send(Request::default())))?;
        jobs.add(job).await?;
        jobs.start().await?;
        let mut waiting = vec![Request::default()];
        while !context.stop.is_cancelled() {
            if !waiting.is_empty() {
                let last_error = self.run_once(&context, &mut waiting).await.err();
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
        Ok(jobs.shutdown().await?)
    }

    async fn run_once(&self, context: &Context, requests: &mut [Request]) -> Result<RunRecord> {
        let run = Run::begin(context).await;
        let id = run.as_ref().map(|run| run.id).map_err(Error::clone);
        // Return `false` so as not to wake the callers of `next_end`: the run has only begun.
        self.state.send_if_modified(|state| {
            state.running = id.clone().ok();
            false
        });
        let is_automatic = requests.iter().all(|request| request.begun.is_none());
        for operator in requests
            .iter_mut()
            .filter_map(|request| request.begun.take())
        {
            let _ = operator.send(id.clone());
        }
        // Spawn the run as a separate task, so that a panic in it does not end the scheduler.
        let result = tokio::spawn(run?.finish(is_automatic)).await;
        result.unwrap_or_else(|panic| Err(Error::refused(panic.to_string(), "Report this bug")))
    }
}
