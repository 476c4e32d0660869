//! Starts maintenance runs: at startup, on the cron schedule, and on request from another task.
//!
//! One task executes the runs of a database in sequence. The cron job only sends it a request,
//! because tokio-cron-scheduler lets jobs overlap, and never starts a job again after a panic.

use std::time::Duration;

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};
use tokio_cron_scheduler::{Job, JobScheduler, JobSchedulerError};
use tracing::Instrument;

use crate::clock;
use crate::service::{
    adopt,
    error::{Error, ErrorKind, Result},
    inbox::QualifiedName,
    plan::Cron,
    postgres::{Contact, RunRecord, Session, SlotLength},
    run::{Context, Run, StartedBy},
};

/// How often the idle scheduler sends a heartbeat, so that `/livez` does not report it as stuck.
const IDLE_HEARTBEAT: Duration = Duration::from_secs(10);

/// How often the cron job's next time is compared with the clock.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The limit for taking requests from the queue.
const ALL_QUEUED: usize = usize::MAX;

/// How long a request that needs a run of its own waits for the end of the run in progress.
const OWN_RUN_WAIT: Duration = Duration::from_secs(10);

/// The task that executes the maintenance runs of one database.
pub(super) struct Scheduler {
    context: Context,
    queue: mpsc::UnboundedReceiver<Request>,
    runs: Runs,
}

/// A handle through which other tasks start maintenance runs and wait for them.
#[derive(Clone)]
pub(super) struct Runs {
    requests: mpsc::UnboundedSender<Request>,
    progress: watch::Sender<Progress>,
}

/// A request for a maintenance run. [`take_requests_for_one_run`] decides which ones share a run.
#[derive(Default)]
struct Request {
    is_from_cron: bool,
    /// The only partitions that the run may remove. `None` if it may remove all that are due.
    remove_only: Option<Vec<QualifiedName>>,
    /// Tells an operator's request that its run has connected to the database.
    contact: Contact,
    /// Receives the run's id when the run begins. Set only for requests from an operator.
    begun: Option<oneshot::Sender<Result<i64>>>,
    /// Dropped when the run ends, which wakes the task that waits for it.
    _ended: Option<oneshot::Sender<()>>,
}

impl Request {
    fn is_from_operator(&self) -> bool {
        self.begun.is_some()
    }
}

#[derive(Default)]
struct Progress {
    /// The id of the run in progress, if it has a row in `inboxd.runs`.
    running: Option<i64>,
    /// Whether that run may remove only the partitions on a list.
    is_limited: bool,
    last_error: Option<Error>,
    unrecorded_run: Option<UnrecordedRun>,
}

/// A run whose failure is not in `inboxd.runs`, so that no health check can find it there.
#[derive(Clone)]
pub(super) struct UnrecordedRun {
    pub(super) error: Error,
    pub(super) has_begun: bool,
    pub(super) at: Instant,
}

impl Scheduler {
    pub(super) fn new(context: Context) -> Self {
        let (requests, queue) = mpsc::unbounded_channel();
        let runs = Runs {
            requests,
            progress: watch::Sender::default(),
        };
        Self {
            context,
            queue,
            runs,
        }
    }

    pub(super) fn runs(&self) -> Runs {
        self.runs.clone()
    }

    /// Executes runs until shutdown. At startup it also cleans up after an interrupted adoption.
    pub(super) async fn run(self) {
        let context = self.context.clone();
        let remove_watch = adopt::remove_abandoned_watch(&context.database);
        // The removal waits for a slot, and an operator's request must not wait behind it.
        tokio::join!(
            context.stop.run_until_cancelled(remove_watch),
            self.serve_requests()
        );
    }

    /// Executes one run at once, and then the runs for the requests that were queued meanwhile.
    async fn serve_requests(mut self) {
        let stop = self.context.stop.clone();
        let startup_request = Request::default();
        let mut requests = vec![startup_request];
        while !stop.is_cancelled() {
            if !requests.is_empty() {
                let connect = self.connect_in_slot(&mut requests);
                let Some(session) = stop.run_until_cancelled(connect).await else {
                    return;
                };
                let mut served = take_requests_for_one_run(&mut requests);
                let result = self.run_once(session, &mut served).await;
                self.runs.note_end(result);
                // Dropping the requests wakes their senders, so the result must be noted first.
                drop(served);
                continue;
            }

            tokio::select! {
                _ = self.queue.recv_many(&mut requests, ALL_QUEUED) => {}
                () = sleep(IDLE_HEARTBEAT) => self.context.database.heartbeat.beat(),
                () = stop.cancelled() => {}
            }
        }
    }

    /// Connects for a run once it has its slot, and adds the requests that arrive until then. An
    /// operator's request ends the wait, because the API never waits for a slot.
    async fn connect_in_slot(&mut self, requests: &mut Vec<Request>) -> Result<Session> {
        let database = &self.context.database;
        let mut waiting = Box::pin(database.wait_for_slot(SlotLength::Short));
        while !requests.iter().any(Request::is_from_operator) {
            tokio::select! {
                slot = &mut waiting => return database.connect_with_slot(slot?).await,
                _ = self.queue.recv_many(requests, ALL_QUEUED) => {}
            }
        }

        // Stop waiting, so that no slot is set aside for this run while it connects.
        drop(waiting);
        database.connect_without_slot().await
    }

    /// Executes one run for these requests. Operators get its id or its error as soon as it begins.
    /// `session` is a `Result`, because they must get the error of a failed connection too.
    async fn run_once(
        &self,
        session: Result<Session>,
        requests: &mut [Request],
    ) -> Result<RunRecord, UnrecordedRun> {
        let unrecorded = |error, has_begun| UnrecordedRun {
            error,
            has_begun,
            at: Instant::now(),
        };
        match self.begin_run(session, requests).await {
            Ok(run) => {
                let no_record = "the maintenance run has started, but cannot be recorded";
                let id = run.id().map_err(|error| error.context(no_record));
                let is_limited = run.remove_only.is_some();
                self.runs
                    .note_beginning(id.as_ref().ok().copied(), is_limited);
                answer_operators(requests, &id);
                let finished = finish_in_own_task(run).await;
                finished.map_err(|error| unrecorded(error, true))
            }
            Err(error) => {
                answer_operators(requests, &Err(error.clone()));
                Err(unrecorded(error, false))
            }
        }
    }

    async fn begin_run(&self, session: Result<Session>, requests: &[Request]) -> Result<Run> {
        let session = session?;
        for request in requests {
            request.contact.note();
        }
        let started_by = started_by(requests, &self.context.cron);
        let mut run = Run::begin(&self.context, session, started_by).await?;
        run.remove_only = requests.iter().find_map(|it| it.remove_only.clone());
        Ok(run)
    }
}

impl Runs {
    /// Starts a run for an operator, unless one is in progress, and returns the run's id. An
    /// operator's run also retries failed steps whose backoff has not ended.
    ///
    /// A run in progress is not bound by `remove_only`, so such a request cannot join it. If any
    /// other request joins a run that has such a list, a further run makes the remaining removals.
    pub(super) async fn start_for_operator(
        &self,
        remove_only: Option<Vec<QualifiedName>>,
        contact: Contact,
    ) -> Result<i64> {
        let (sender, begun) = oneshot::channel();
        let request = Request {
            remove_only,
            contact,
            begun: Some(sender),
            ..Request::default()
        };
        let Progress {
            running,
            is_limited,
            ..
        } = *self.progress.borrow();
        match (running, &request.remove_only) {
            (Some(id), None) => {
                if is_limited {
                    self.send(request);
                }
                return Ok(id);
            }
            (Some(id), Some(_)) => self.wait_for_end_of(id).await?,
            (None, _) => {}
        }

        self.send(request);
        // The scheduler drops a request without an answer only at shutdown.
        begun.await.unwrap_or_else(|_| Err(Error::shutting_down()))
    }

    /// Fails if the run is still in progress after [`OWN_RUN_WAIT`].
    async fn wait_for_end_of(&self, id: i64) -> Result<()> {
        let mut progress = self.progress.subscribe();
        let end = progress.wait_for(|progress| progress.running != Some(id));
        if timeout(OWN_RUN_WAIT, end).await.is_ok() {
            return Ok(());
        }
        let message = format!("maintenance run {id} is still in progress");
        Err(Error::new(ErrorKind::InProgress, message).with_hint("Try again once it has ended"))
    }

    /// Requests a new run and waits for its end. A run in progress may have missed a recent change.
    pub(super) async fn run_to_end(&self) {
        let (sender, ended) = oneshot::channel();
        self.send(Request {
            _ended: Some(sender),
            ..Request::default()
        });
        // Nothing is sent. The scheduler drops the sender, so the result is always an error.
        let _ = ended.await;
    }

    /// Returns a future that is ready once a run has ended after this call.
    pub(super) fn next_end(&self) -> impl Future<Output = ()> + use<> {
        let mut progress = self.progress.subscribe();
        async move {
            // This fails only if every `Runs` was dropped, and then there is no run to wait for.
            let _ = progress.changed().await;
        }
    }

    /// Returns the error of the last maintenance run, if it failed or could not begin.
    pub(super) fn last_error(&self) -> Option<Error> {
        self.progress.borrow().last_error.clone()
    }

    /// Returns the last run, if it could not begin or could not be recorded.
    pub(super) fn unrecorded_run(&self) -> Option<UnrecordedRun> {
        self.progress.borrow().unrecorded_run.clone()
    }

    /// Queues a request. After shutdown the request is dropped, which wakes its sender.
    fn send(&self, request: Request) {
        let _ = self.requests.send(request);
    }

    fn note_beginning(&self, id: Option<i64>, is_limited: bool) {
        self.progress.send_if_modified(|progress| {
            progress.running = id;
            progress.is_limited = is_limited;
            // Runs can begin again. Whether they can be recorded shows only at the end of this one.
            progress.unrecorded_run.take_if(|run| !run.has_begun);
            // Do not wake the callers of `next_end`: the run has only begun.
            false
        });
    }

    /// Stores the result of a run, and wakes the callers of [`Runs::next_end`].
    fn note_end(&self, result: Result<RunRecord, UnrecordedRun>) {
        let (error, unrecorded_run) = match result {
            Ok(record) => (record.error, None),
            Err(run) => (Some(run.error.clone()), Some(run)),
        };
        if let Some(error) = &error {
            tracing::warn!(%error, "a maintenance run failed");
        }
        self.progress.send_replace(Progress {
            running: None,
            is_limited: false,
            last_error: error,
            unrecorded_run,
        });
    }
}

/// Requests a run of each database at the times of the schedule. Returns only after an error.
///
/// A job waits for the time that it has computed last. If the clock was far ahead then, that time
/// is far in the future, so the job is replaced. That starts no run outside the schedule.
pub(super) async fn follow_cron(cron: &Cron, databases: Vec<Runs>) -> anyhow::Result<()> {
    let mut jobs = JobScheduler::new().await?;
    let mut job = jobs.add(cron_job(cron, databases.clone())?).await?;
    jobs.start().await?;
    loop {
        sleep(CLOCK_CHECK_INTERVAL).await;
        // The clock is read second, so that a job that fires meanwhile does not look late.
        if let Some(planned) = jobs.next_tick_for_job(job).await?
            && let Some(next) = cron.next_after(clock::now())
            && next < planned
        {
            jobs.remove(&job).await?;
            job = jobs.add(cron_job(cron, databases.clone())?).await?;
            tracing::info!("the clock was set back, so the schedule continues from the new time");
        }
    }
}

fn cron_job(cron: &Cron, databases: Vec<Runs>) -> Result<Job, JobSchedulerError> {
    Job::new(cron.pattern_with_seconds(), move |_, _| {
        for runs in &databases {
            runs.send(Request {
                is_from_cron: true,
                ..Request::default()
            });
        }
    })
}

/// Takes all requests, unless one of them limits the removals. That one gets a run of its own,
/// because the others would either exceed its limit or lose their own removals.
fn take_requests_for_one_run(requests: &mut Vec<Request>) -> Vec<Request> {
    match requests.iter().position(|it| it.remove_only.is_some()) {
        Some(index) => vec![requests.remove(index)],
        None => std::mem::take(requests),
    }
}

/// Sends the id of a run, or the reason why it could not begin, to the operators who requested it.
fn answer_operators(requests: &mut [Request], answer: &Result<i64>) {
    for request in requests {
        if let Some(operator) = request.begun.take() {
            // The operator may have disconnected.
            let _ = operator.send(answer.clone());
        }
    }
}

/// Finishes a run in a separate task, so that a panic in it does not end the scheduler.
async fn finish_in_own_task(mut run: Run) -> Result<RunRecord> {
    let finish = async move { run.finish().await };
    match tokio::spawn(finish.in_current_span()).await {
        Ok(result) => result,
        Err(panic) => Err(Error::bug(panic)),
    }
}

/// Decides what has started a run.
///
/// A run counts as scheduled for ten minutes after each time of the schedule. So a restart does not
/// miss that time, and the run that closes a partition can freeze it while its pages are in memory.
fn started_by(requests: &[Request], cron: &Cron) -> StartedBy {
    let is_from_operator = requests.iter().any(Request::is_from_operator);
    let is_from_cron = requests.iter().any(|request| request.is_from_cron);

    if is_from_operator {
        StartedBy::Operator
    } else if is_from_cron || cron.has_just_fired(clock::now()) {
        StartedBy::Schedule
    } else {
        StartedBy::Service
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::postgres::{ConnectionString, Database};

    #[test]
    fn a_request_that_limits_the_removals_shares_its_run_with_no_other() {
        let request = |is_limited: bool| Request {
            remove_only: is_limited.then(Vec::new),
            ..Request::default()
        };
        let mut requests = Vec::from([false, true, false, true].map(request));
        for expected in [&[true][..], &[true], &[false, false], &[]] {
            let served = take_requests_for_one_run(&mut requests);
            let limits = Vec::from_iter(served.iter().map(|it| it.remove_only.is_some()));
            assert_eq!(limits, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_heartbeat_goes_on_without_a_database_and_ends_with_the_scheduler() {
        let url = ConnectionString::parse("postgres://?host=/nowhere", |_| None).unwrap();
        let database = Database::new(None, url);
        let context = Context::new(database.clone(), Default::default(), Default::default());
        let task = tokio::spawn(Scheduler::new(context).run());

        sleep(Duration::from_secs(300)).await;
        assert!(database.heartbeat.age() <= IDLE_HEARTBEAT);

        task.abort();
        sleep(Duration::from_secs(300)).await;
        assert!(database.heartbeat.age() > IDLE_HEARTBEAT);
    }
}
