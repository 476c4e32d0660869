//! `inboxd status` reports consumers that wait while nothing commits. `blockages.rs` tests the
//! service, which is more patient.

use chrono::TimeDelta;
use tokio::task::JoinHandle;

use crate::support::{
    Database, eventually,
    scenario::{Scenario, attempt, commit, insert},
};

pub(super) const STALLED: &str = "inbox: consumers are waiting, and none of them commits";

/// The role `worker` consumes. `app` cannot see the state of its sessions.
pub(super) async fn with_worker(flags: &[&str]) -> (Scenario, Database) {
    let scenario = Scenario::inbox_with(flags).await;
    let setup = "create role worker login; create table accounts as select 0 as balance;
                 grant all on inbox, accounts to worker; alter table accounts owner to app";
    scenario.admin.execute(setup).await;
    scenario.run().await;
    let worker = scenario.admin.as_role("worker");
    (scenario, worker)
}

fn spawn(database: &Database, sql: String) -> JoinHandle<Result<u64, String>> {
    let database = database.clone();
    tokio::spawn(async move { attempt(&database, &sql).await })
}

pub(super) async fn require_standby(scenario: &Scenario, names: &str) {
    let setting = format!("alter system set synchronous_standby_names = '{names}'");
    scenario.admin.execute(&setting).await;
    scenario.admin.execute("select pg_reload_conf()").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn commits_that_wait_for_a_standby_are_failing_with_or_without_traffic() {
    let (scenario, worker) = with_worker(&[]).await;
    let standby = scenario.server.standby();
    require_standby(&scenario, "*").await;
    scenario
        .wait_for("select from pg_stat_replication where sync_state = 'sync'")
        .await;
    assert_eq!(scenario.problems().await, [""; 0]);

    standby.crash();
    scenario
        .wait_for("select from pg_stat_replication having count(*) = 0")
        .await;
    assert_eq!(scenario.problems().await, [STALLED]);
    let consumer = spawn(&worker, insert(2));
    scenario
        .wait_for(
            "select from pg_stat_activity where usename = 'worker' and wait_event = 'SyncRep'",
        )
        .await;
    assert_eq!(scenario.problems().await, [STALLED]);

    // One of two standbys is connected, so only the hidden consumer gives a reason for doubt.
    require_standby(&scenario, "2 (*)").await;
    scenario
        .wait_for("select from pg_settings where setting = '2 (*)'")
        .await;
    standby.resume();
    scenario
        .wait_for("select from pg_stat_replication where state = 'streaming'")
        .await;
    assert_eq!(scenario.problems().await, [STALLED]);
    let seen = scenario
        .inboxd_as("postgres", &["status"])
        .run()
        .await
        .stdout;
    assert!(seen.contains("waits for a synchronous standby"), "{seen}");

    require_standby(&scenario, "*").await;
    assert_eq!(consumer.await.unwrap(), Ok(1));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn consumers_that_wait_for_another_table_are_failing_unless_others_commit() {
    let (scenario, worker) = with_worker(&[]).await;
    let update = "update accounts set balance = 1";
    let lock = "select pg_advisory_xact_lock(1)";
    let cases = [("lock accounts", update), (update, update), (lock, lock)];
    for (number, (blocker, work)) in (2..).zip(cases) {
        let blocker = scenario.open_transaction(blocker).await;
        let consumer = spawn(&worker, format!("{}; {work}", insert(number)));
        scenario
            .wait_for("select from pg_locks where not granted")
            .await;
        scenario.admin.wait_for_statistics().await;
        assert_eq!(scenario.problems().await, [STALLED]);

        let status = tokio::spawn(scenario.inboxd(&["status"]).run());
        let other = "insert into inbox values (gen_random_uuid(), ''); select pg_sleep(0.1)";
        while !status.is_finished() {
            attempt(&worker, other).await.unwrap();
        }
        status.await.unwrap().success();
        commit(blocker).await;
        assert_eq!(consumer.await.unwrap(), Ok(2));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn consumers_that_time_out_and_try_again_are_failing_too() {
    let (scenario, worker) = with_worker(&[]).await;
    let _migration = scenario.open_transaction("lock accounts").await;
    let has_waiter = scenario.wait_for("select from pg_locks where not granted");
    let is_over = std::cell::Cell::new(false);
    let check = async {
        has_waiter.await;
        eventually(STALLED, async || {
            (scenario.problems().await == [STALLED]).then_some(())
        })
        .await;
        is_over.set(true);
    };
    let consume = async |number| {
        let sql = format!(
            "set lock_timeout = {number}; {}; table accounts",
            insert(number)
        );
        while !is_over.get() {
            assert_eq!(attempt(&worker, &sql).await, Err("55P03".into()));
        }
    };
    tokio::join!(consume(700), consume(1_100), check);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_handler_and_the_duplicate_that_waits_for_it_are_failing_only_after_30_seconds() {
    for kind in ["--partition-by=inbox_day", "--partition-by=message_id"] {
        let (scenario, worker) = with_worker(&[kind]).await;
        let first = scenario.open_transaction(&insert(2)).await;
        let duplicate = spawn(&worker, insert(2));
        scenario
            .wait_for("select from pg_locks where not granted")
            .await;
        assert_eq!(scenario.problems().await, [""; 0]);

        scenario.admin.wait_for_statistics().await;
        scenario.server.clock.step(TimeDelta::seconds(30));
        assert_eq!(scenario.problems().await, [STALLED]);
        commit(first).await;
        assert_eq!(duplicate.await.unwrap(), Ok(0));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn consumers_that_wait_for_another_consumer_are_failing_only_after_30_seconds() {
    let (scenario, worker) = with_worker(&[]).await;
    let update = "update accounts set balance = 1";
    let lock = "select pg_advisory_xact_lock(1)";
    for (number, work) in [(10, update), (20, lock)] {
        let slow_handler = format!("{}; {work}", insert(number));
        let slow_handler = scenario.open_transaction(&slow_handler).await;
        let queue = [1, 2].map(|next| spawn(&worker, format!("{}; {work}", insert(number + next))));
        scenario
            .wait_for("select from pg_locks where waitstart is not null offset 1")
            .await;
        assert_eq!(scenario.problems().await, [""; 0]);

        scenario.admin.wait_for_statistics().await;
        scenario.server.clock.step(TimeDelta::seconds(30));
        assert_eq!(scenario.problems().await, [STALLED]);
        commit(slow_handler).await;
        for consumer in queue {
            assert_eq!(consumer.await.unwrap(), Ok(2));
        }
    }
}

#[tokio::test]
async fn a_short_wait_affects_neither_the_exit_code_of_a_run_nor_the_history() {
    let (scenario, worker) = with_worker(&[]).await;
    let update = "update accounts set balance = 1";
    let blocker = scenario.open_transaction(update).await;
    let consumer = spawn(&worker, format!("{}; {update}", insert(2)));
    scenario
        .wait_for("select from pg_locks where not granted")
        .await;
    scenario.admin.wait_for_statistics().await;

    let run = scenario.ok(&["run"]).await;
    assert!(run.stdout.contains(STALLED), "{run:?}");
    assert_eq!(scenario.events("problem_began").await, [""; 0]);
    commit(blocker).await;
    assert_eq!(consumer.await.unwrap(), Ok(2));
}
