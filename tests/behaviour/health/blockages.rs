//! The service reports a blockage once it has lasted for 30 seconds, whatever its cause. Each case
//! has to wait that long, so they all wait side by side in one test.

use std::{
    thread::{self, Scope},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use inboxd::consumer::broker::MemorySource;
use sqlx::PgConnection;
use tokio::{runtime::Builder, time::sleep};

use super::stalls::{STALLED, require_standby, with_worker};
use crate::support::{
    Database, Service, broker, eventually,
    scenario::{
        FIRST_PARTITION, GUARDED, Scenario, UUIDV7, attempt, attempt_on, commit, insert, insert_id,
        later_message_id,
    },
};

const LOCKED: &str = "inbox: inserts are waiting for a lock";
const UPDATE: &str = "update accounts set balance = 1";
/// After an update, those who wait would race for the new row. This lock serves them in order.
const LOCK_ROW: &str = "select from accounts for update";
const LOCK_TIMEOUT: &str = "55P03";

const LIMIT: Duration = Duration::from_secs(30);
const PROMISE: Duration = Duration::from_secs(90);

/// An inbox with a consumer, and a service that checks at its default interval.
struct Site {
    scenario: Scenario,
    worker: Database,
    service: Service,
}

impl Site {
    async fn new(mode: &str) -> Self {
        let (scenario, worker) = with_worker(&[mode, "--ahead=1"]).await;
        scenario.live_days(1).await;
        let service = serve(&scenario).await;
        Self {
            scenario,
            worker,
            service,
        }
    }

    async fn is_healthy(&self) -> bool {
        self.service.send("GET", "/healthz").await.status() == 200
    }

    /// Causes a blockage, and expects this problem after the limit and within the promised time.
    async fn expect_alarm(&self, title: &str, blockage: impl Future<Output = ()>) {
        let start = Instant::now();
        let alarm = async {
            while self.is_healthy().await {
                assert!(start.elapsed() < PROMISE, "no alarm: {title}");
                sleep(Duration::from_secs(1)).await;
            }
        };
        let blockage = async {
            blockage.await;
            std::future::pending().await
        };
        tokio::select! {
            () = alarm => {}
            () = blockage => {}
        }
        let status = self.service.status().await.unwrap();
        assert_eq!(status["problems"][0]["title"], title, "{status}");
        assert!(start.elapsed() >= LIMIT, "{status}");
    }

    /// A consumer that gives up each wait after five seconds, and then pauses for ten.
    async fn keep_retrying(&self) {
        let message = format!("set lock_timeout = '5s'; {}; {UPDATE}", new_message(2));
        for _ in 0..10 {
            let result = attempt(&self.worker, &message).await;
            assert_eq!(result, Err(LOCK_TIMEOUT.into()));
            sleep(Duration::from_secs(10)).await;
        }
    }

    /// Hands a lock over to a new transaction, which is queued for it before the holder commits.
    async fn replace(&self, holder: PgConnection, lock: &str) -> PgConnection {
        let successor = format!("set application_name = successor; {lock}; reset application_name");
        let end_holder = async {
            let is_queued = "select from pg_stat_activity
                where application_name = 'successor' and wait_event_type = 'Lock'";
            self.scenario.wait_for(is_queued).await;
            commit(holder).await;
        };
        tokio::join!(self.scenario.open_transaction(&successor), end_holder).0
    }
}

async fn serve(scenario: &Scenario) -> Service {
    let started = scenario.server.clock.now();
    let program = scenario.inboxd(&["serve"]);
    let service = program.config("schedule.cron = '0 3 * * *'").start();
    service.status_after("/last_run/started_at", started).await;
    service
}

fn new_message(number: u32) -> String {
    insert_id(later_message_id(1, number))
}

/// Five locks of ten seconds follow each other so closely that no check falls between them. The
/// consumer is first in the queue each time, and commits one message.
async fn short_locks_raise_no_alarm(mode: &str, lock: &str, message: impl Fn(u32) -> String) {
    let site = Site::new(mode).await;
    let mut session = site.worker.connect().await;
    attempt_on(&mut session, &message(10)).await.unwrap();

    let mut holder = site.scenario.open_transaction(lock).await;
    for number in 11..16 {
        let work = format!("set lock_timeout = '60s'; {}; {UPDATE}", message(number));
        let batch_job = async {
            for _ in 0..10 {
                assert!(site.is_healthy().await, "{}", site.service.log());
                sleep(Duration::from_secs(1)).await;
            }
            site.replace(holder, lock).await
        };
        let (result, successor) = tokio::join!(attempt_on(&mut session, &work), batch_job);
        result.unwrap();
        holder = successor;
    }
    // The webhook posts only what the history records.
    assert!(site.scenario.events("problem_began").await.is_empty());
}

async fn a_row_lock_is_reported_although_the_consumer_pauses(blocker: &str) {
    let site = Site::new(GUARDED).await;
    let blocker = format!("set application_name = culprit; {blocker}");
    let blocker = site.scenario.open_transaction(&blocker).await;
    site.expect_alarm(STALLED, site.keep_retrying()).await;
    let status = site.service.status().await.unwrap().to_string();
    assert!(status.contains("(culprit,"), "{status}");

    commit(blocker).await;
    site.service.wait_for_status("healthy").await;
}

async fn a_frozen_consumer_is_reported_and_a_run_does_not_end_the_problem(mode: &str) {
    let site = Site::new(mode).await;
    let delivery = format!("set application_name = frozen; {}", new_message(2));
    let frozen = site.scenario.open_transaction(&delivery).await;
    site.expect_alarm(STALLED, site.keep_retrying()).await;
    let status = site.service.status().await.unwrap().to_string();
    assert!(status.contains("(frozen,"), "{status}");

    site.scenario.run().await;
    assert_eq!(site.scenario.events("problem_ended").await, [""; 0]);
    drop(frozen);
    site.service.wait_for_status("healthy").await;
}

/// Four consumers get the same ids for two minutes. In the second minute, all ids are duplicates.
async fn racing_consumers_raise_no_alarm(mode: &str) {
    let site = Site::new(mode).await;
    let consume = async |_| {
        let mut session = site.worker.connect().await;
        let start = Instant::now();
        while let second @ ..120 = start.elapsed().as_secs() as u32 {
            let work = format!(
                "{}; select pg_sleep(0.5)",
                new_message(10 + second % 60 / 3)
            );
            attempt_on(&mut session, &work).await.unwrap();
        }
    };
    join_all((0..4).map(consume)).await;
    assert_eq!(site.scenario.events("problem_began").await, [""; 0]);
}

async fn a_lone_slow_handler_raises_no_alarm() {
    let site = Site::new(GUARDED).await;
    let source = MemorySource::new([broker::message(1, "")]);
    let handler = async |_transaction, _delivery| {
        sleep(Duration::from_secs(55)).await;
        anyhow::Ok(())
    };
    let consumer = broker::consumer(&site.scenario.app.pool).with_timeout(PROMISE);
    consumer
        .run(source.clone(), broker::pending::<()>(), handler)
        .await
        .unwrap();
    assert_eq!(source.acknowledged(), 1);
    assert_eq!(site.scenario.events("problem_began").await, [""; 0]);
}

async fn blockers_that_replace_each_other_are_reported() {
    let site = Site::new(UUIDV7).await;
    let mut holder = site.scenario.open_transaction(UPDATE).await;
    // The consumer has given up whenever the lock changes hands. Its batch has a duplicate.
    let batch = format!("{}; {}", insert(1), new_message(2));
    let message = format!("set lock_timeout = '8s'; {batch}; {UPDATE}");
    let blockage = async {
        for _ in 0..15 {
            let result = attempt(&site.worker, &message).await;
            assert_eq!(result, Err(LOCK_TIMEOUT.into()));
            holder = site.replace(holder, UPDATE).await;
        }
    };
    site.expect_alarm(STALLED, blockage).await;
}

async fn a_locked_inbox_is_reported_without_a_consumer_and_across_a_restart() {
    let mut site = Site::new(GUARDED).await;
    let mut lock = None;
    let blockage = async { lock = Some(site.scenario.open_transaction("lock inbox").await) };
    site.expect_alarm(LOCKED, blockage).await;

    site.service.signal("TERM");
    site.service.ended().await;
    site.service = site.scenario.inboxd(&["serve"]).start();
    let is_checked = async || {
        site.service
            .status()
            .await
            .filter(|it| it["stale"] == false)
    };
    let first = eventually("the first health check", is_checked).await;
    assert_eq!(first["problems"][0]["title"], LOCKED, "{first}");

    drop(lock);
    site.service.wait_for_status("healthy").await;
}

async fn a_lock_is_reported_although_the_service_keeps_losing_its_connection() {
    let site = Site::new(GUARDED).await;
    let blockage = async {
        let _lock = site.scenario.open_transaction("lock inbox").await;
        // A session that is ended during a check could make the database look unavailable.
        let terminate = "select pg_terminate_backend(pid) from pg_stat_activity
            where application_name = 'inboxd' and state = 'idle'
              and clock_timestamp() - state_change between interval '1s' and interval '3s'";
        for _ in 0..100 {
            site.scenario.admin.execute(terminate).await;
            sleep(Duration::from_secs(1)).await;
        }
    };
    site.expect_alarm(LOCKED, blockage).await;
}

async fn a_locked_old_partition_is_reported_while_new_messages_commit() {
    let site = Site::new(GUARDED).await;
    let blockage = async {
        let lock = format!("lock {FIRST_PARTITION} in share mode");
        let _lock = site.scenario.open_transaction(&lock).await;
        for number in 10..200 {
            assert_eq!(attempt(&site.worker, &new_message(number)).await, Ok(1));
            sleep(Duration::from_secs(1)).await;
        }
    };
    site.expect_alarm(LOCKED, blockage).await;
}

async fn an_idle_server_without_its_synchronous_standby_is_reported() {
    let site = Site::new(GUARDED).await;
    let blockage = require_standby(&site.scenario, "*");
    site.expect_alarm(STALLED, blockage).await;

    require_standby(&site.scenario, "").await;
    site.service.wait_for_status("healthy").await;
}

/// Runs a case on a thread of its own. The start of a server blocks its thread for so long that the
/// service of another case would close a connection on which it awaits a request.
fn start<'scope>(scope: &'scope Scope<'scope, '_>, case: impl AsyncFnOnce() + Send + 'scope) {
    scope.spawn(|| {
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Box::pin(case()));
    });
}

#[test]
#[ignore = "slow"]
fn a_blockage_that_stays_is_reported_within_90_seconds_and_short_ones_never() {
    let duplicate: fn(u32) -> String = |_| insert(1);
    thread::scope(|scope| {
        for (mode, lock, message) in [
            (GUARDED, "lock inbox", duplicate),
            (UUIDV7, "lock inbox", duplicate),
            (UUIDV7, LOCK_ROW, duplicate),
            (GUARDED, LOCK_ROW, new_message),
        ] {
            start(scope, move || {
                short_locks_raise_no_alarm(mode, lock, message)
            });
        }
        let consumer = format!("{}; {UPDATE}", new_message(3));
        for blocker in [UPDATE.to_owned(), consumer] {
            start(scope, async move || {
                a_row_lock_is_reported_although_the_consumer_pauses(&blocker).await;
            });
        }
        for mode in [GUARDED, UUIDV7] {
            start(scope, move || racing_consumers_raise_no_alarm(mode));
            start(scope, move || {
                a_frozen_consumer_is_reported_and_a_run_does_not_end_the_problem(mode)
            });
        }
        start(scope, a_lone_slow_handler_raises_no_alarm);
        start(scope, blockers_that_replace_each_other_are_reported);
        start(
            scope,
            a_lock_is_reported_although_the_service_keeps_losing_its_connection,
        );
        start(
            scope,
            a_locked_inbox_is_reported_without_a_consumer_and_across_a_restart,
        );
        start(
            scope,
            a_locked_old_partition_is_reported_while_new_messages_commit,
        );
        start(
            scope,
            an_idle_server_without_its_synchronous_standby_is_reported,
        );
    });
}
