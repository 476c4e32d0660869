//! Receivers and workers that send a design's statements, and the mishaps that befall them.
//! Events are numbered, and the number decides an event's mishap.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    ops::Range,
    pin::pin,
    time::Duration,
};

use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, PgConnection, PgExecutor};

use super::guide::Design;
use crate::support::{
    PATIENCE,
    consumer::code,
    scenario::{Scenario, attempt_on, commit},
};

const EVENTS_AT_ONCE: i32 = 14;
const SERIALIZATION_FAILURE: &str = "40001";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mishap {
    None,
    /// The work raises an error, until the cause is fixed.
    AlwaysFails,
    /// The work kills its worker, until the cause is fixed.
    AlwaysKills,
    KilledAfterClaim,
    KilledBeforeCommit,
    /// A redelivery is still uncommitted when the worker begins to finish the job.
    RedeliveredAfterClaim,
    /// The worker is so slow that the job is finished a second time.
    FinishedTwice,
}

impl Mishap {
    pub(super) fn of(event: i32) -> Self {
        match event % 7 {
            0 => Self::AlwaysFails,
            1 => Self::AlwaysKills,
            2 => Self::KilledAfterClaim,
            3 => Self::KilledBeforeCommit,
            4 => Self::RedeliveredAfterClaim,
            5 => Self::FinishedTwice,
            _ => Self::None,
        }
    }

    fn is_permanent(self) -> bool {
        matches!(self, Self::AlwaysFails | Self::AlwaysKills)
    }
}

/// How a worker's attempt at a job has ended.
#[derive(PartialEq)]
enum End {
    Committed,
    Failed,
    /// With SQLSTATE 40001.
    Conflict,
    Killed,
}

pub(super) struct Application {
    pub(super) scenario: Scenario,
    /// Whether a worker repeats a step after SQLSTATE 40001, as the guide demands.
    pub(super) repeats_steps: bool,
    /// How often workers have met that error.
    pub(super) conflicts: Cell<u32>,
    /// Whether the cause of the permanent mishaps is fixed.
    pub(super) is_fixed: Cell<bool>,
    received: Cell<i32>,
    /// The events that have been claimed before. The other mishaps befall only a first attempt.
    claimed: RefCell<BTreeSet<i32>>,
}

impl Application {
    /// Creates a design's tables, without adopting one.
    pub(super) async fn new(design: &Design) -> Self {
        let scenario = Scenario::empty().await;
        scenario.app.psql(&design.create).await.unwrap();
        scenario.app.execute("create table work (event int)").await;
        Self {
            scenario,
            repeats_steps: true,
            conflicts: Cell::new(0),
            is_fixed: Cell::new(false),
            received: Cell::new(0),
            claimed: RefCell::default(),
        }
    }

    /// The events that should be done by now, and those that always fail.
    pub(super) fn good_and_bad_events(&self) -> (Vec<i32>, Vec<i32>) {
        let is_good = |event: &i32| self.is_fixed.get() || !Mishap::of(*event).is_permanent();
        (0..self.received.get()).partition(is_good)
    }

    /// The event of each committed piece of work.
    pub(super) async fn done_events(&self) -> Vec<i32> {
        let query = "select array(select event from work order by event)";
        self.scenario.app.value(query).await
    }

    /// Lets a backlog wait over midnight. Three workers then work it off during new traffic,
    /// redeliveries, the maintenance run and the operator's task.
    pub(super) async fn pass_midnight(
        &self,
        receivers: &[&Design],
        workers: &Design,
        task: impl Future<Output = ()>,
    ) {
        let backlog = self.receive_new(receivers).await;
        self.scenario.skip_days(1);

        let is_over = Cell::new(false);
        let morning = async {
            // Under load, the run may leave steps to the next one. The tests check the health last.
            let run = self.scenario.inboxd(&["run"]).run();
            tokio::join!(run, task, self.receive_new(receivers));
            is_over.set(true);
        };
        let redeliveries = async {
            // The workers' own redeliveries must find these rows where they were yesterday.
            let is_spared = |event: &i32| {
                backlog.contains(event) && Mishap::of(*event) == Mishap::RedeliveredAfterClaim
            };
            while !is_over.get() {
                let events = (0..self.received.get()).filter(|event| !is_spared(event));
                self.receive_all(receivers, events.rev()).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let worker = || self.work(workers, receivers[0], &is_over);
        let all = async { tokio::join!(morning, redeliveries, worker(), worker(), worker()) };
        tokio::time::timeout(PATIENCE, Box::pin(all)).await.unwrap();
    }

    /// Lets time pass without new events, until each job has had more than its ten attempts.
    pub(super) async fn use_up_attempts(&self, design: &Design) {
        for _ in 0..11 {
            self.scenario.server.clock.step(chrono::TimeDelta::hours(9));
            let is_over = Cell::new(true);
            let worker = self.work(design, design, &is_over);
            tokio::time::timeout(PATIENCE, worker).await.unwrap();
        }
    }

    async fn receive_new(&self, receivers: &[&Design]) -> Range<i32> {
        let first = self.received.get();
        let events = first..first + EVENTS_AT_ONCE;
        self.received.set(events.end);
        self.receive_all(receivers, events.clone()).await;
        events
    }

    /// Delivers each event to the next of the receivers.
    pub(super) async fn receive_all(
        &self,
        receivers: &[&Design],
        events: impl IntoIterator<Item = i32>,
    ) {
        for (event, receiver) in events.into_iter().zip(receivers.iter().cycle()) {
            receive(&self.scenario.app.pool, receiver, event).await;
        }
    }

    /// A worker, which ends when the traffic is over and no job is due.
    async fn work(&self, design: &Design, receiver: &Design, is_over: &Cell<bool>) {
        let mut session = self.scenario.app.connect().await;
        loop {
            let was_over = is_over.get();
            let claim = sqlx::query_scalar::<_, String>(AssertSqlSafe(design.claim.clone()));
            match claim.fetch_optional(&mut session).await {
                Ok(Some(id)) => {
                    let event = id.parse().unwrap();
                    if self.attempt(&mut session, design, receiver, event).await == End::Killed {
                        // The old connection is closed without a word, as by `kill -9`.
                        session = self.scenario.app.connect().await;
                    }
                }
                Ok(None) if was_over => return,
                Ok(None) => tokio::time::sleep(Duration::from_millis(50)).await,
                Err(error) => self.count_conflict(&error),
            }
        }
    }

    fn count_conflict(&self, error: &sqlx::Error) {
        assert_eq!(code(error), SERIALIZATION_FAILURE, "{error}");
        self.conflicts.set(self.conflicts.get() + 1);
    }

    /// What follows the claim of a job.
    async fn attempt(
        &self,
        session: &mut PgConnection,
        design: &Design,
        receiver: &Design,
        event: i32,
    ) -> End {
        let is_first = self.claimed.borrow_mut().insert(event);
        let mishap = match Mishap::of(event) {
            mishap if mishap.is_permanent() && !self.is_fixed.get() => mishap,
            mishap if is_first => mishap,
            _ => Mishap::None,
        };
        let end = match mishap {
            Mishap::KilledAfterClaim => End::Killed,
            Mishap::RedeliveredAfterClaim => {
                self.finish_during_redelivery(session, design, receiver, event)
                    .await
            }
            Mishap::FinishedTwice => {
                let mut other = self.scenario.app.connect().await;
                let by_other = self.finish(&mut other, design, event, mishap);
                tokio::join!(self.finish(session, design, event, mishap), by_other).0
            }
            _ => self.finish(session, design, event, mishap).await,
        };
        if end == End::Conflict && self.repeats_steps {
            return self.finish(session, design, event, mishap).await;
        }
        end
    }

    /// Commits a redelivery only when the worker waits for it, or has finished without waiting.
    async fn finish_during_redelivery(
        &self,
        session: &mut PgConnection,
        design: &Design,
        receiver: &Design,
        event: i32,
    ) -> End {
        let own_pid = sqlx::query_scalar("select pg_backend_pid()");
        let pid: i32 = own_pid.fetch_one(&mut *session).await.unwrap();
        let is_blocked = format!("select unnest(pg_blocking_pids({pid}))");
        let mut redelivery = self.scenario.open_transaction("").await;
        receive(&mut redelivery, receiver, event).await;

        let mut finishing = pin!(self.finish(session, design, event, Mishap::None));
        let end_without_wait = tokio::select! {
            end = &mut finishing => Some(end),
            () = self.scenario.wait_for(&is_blocked) => None,
        };
        commit(redelivery).await;
        match end_without_wait {
            Some(end) => end,
            None => finishing.await,
        }
    }

    /// Sends the design's transaction, with the work in the place of its comment.
    async fn finish(
        &self,
        session: &mut PgConnection,
        design: &Design,
        event: i32,
        mishap: Mishap,
    ) -> End {
        let (before_work, after_work) = design.finish.split_once("--").unwrap();
        let (begin, take_job) = before_work.split_once(';').unwrap();
        attempt_on(session, begin).await.unwrap();

        let take_job = sqlx::query_scalar::<_, Value>(AssertSqlSafe(take_job.to_owned()));
        let taken = take_job.bind(event.to_string());
        match taken.fetch_optional(&mut *session).await {
            Ok(Some(payload)) => {
                let work = format!("insert into work values ({})", payload["event"]);
                attempt_on(session, &work).await.unwrap();
            }
            Ok(None) => {}
            Err(error) => {
                self.count_conflict(&error);
                attempt_on(session, "rollback").await.unwrap();
                return End::Conflict;
            }
        }

        match mishap {
            Mishap::AlwaysKills | Mishap::KilledBeforeCommit => End::Killed,
            Mishap::AlwaysFails => {
                attempt_on(session, "select 1 / 0").await.unwrap_err();
                attempt_on(session, "rollback").await.unwrap();
                End::Failed
            }
            _ => {
                let commit = format!("--{after_work}");
                attempt_on(session, &commit).await.unwrap();
                End::Committed
            }
        }
    }
}

async fn receive(session: impl PgExecutor<'_>, design: &Design, event: i32) {
    let statement = sqlx::query(AssertSqlSafe(design.receive.clone()));
    let statement = statement
        .bind(event.to_string())
        .bind(json!({ "event": event }));
    statement.execute(session).await.unwrap();
}
