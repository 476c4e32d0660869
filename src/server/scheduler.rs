//! Starts runs: at the start of the service, on the cron schedule, and when another task asks.
//!
//! One task does all runs, one after another. The cron job only asks that task for a run, because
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

/// How often the task gives the watchdog a sign of life while it has nothing to do.
const IDLE_HEARTBEAT: Duration = Duration::from_secs(10);

/// Lets any task start runs and wait for them.
#[derive(Clone)]
pub(super) struct Runs {
    requests: mpsc::UnboundedSender<Request>,
    state: watch::Sender<Progress>,
}

/// A request for a run. One run serves all requests that are waiting when it begins.
#[derive(Default)]
struct Request {
    /// Gets the number of the run, if an operator has asked for it.
    begun: Option<oneshot::Sender<Result<i64>>>,
    /// Is dropped when the run has ended.
    _ended: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Progress {
    /// The number of the run that is in progress.
    running: Option<i64>,
    last_error: Option<Error>,
}

/// Returns the handle for other tasks, and the scheduler's own task, which ends with the context.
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
    /// Starts a run for an operator, unless one is in progress, and returns its number. Such a run
    /// also tries the steps that the service has postponed after a failure.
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

    /// Waits for the end of a new run. One that is in progress may have observed too early.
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

    /// Why the last run has failed or could not begin.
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
        // Only the end of a run wakes those who wait in `next_end`.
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
        // In a task of its own, a panic ends only this run.
        let result = tokio::spawn(run?.finish(is_automatic)).await;
        result.unwrap_or_else(|panic| Err(Error::refused(panic.to_string(), "Report this bug")))
    }
}
