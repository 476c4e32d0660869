//! A raised `schedule.lock_timeout` lets a failed wait for a lock block consumers once, at most.
//!
//! The waits are counted in the server's log, because their duration depends on the machine.

use chrono::TimeDelta;
use sqlx::PgConnection;

use crate::support::{
    Program, Server,
    scenario::{FORCE_PLAIN_DETACH, Scenario, UUIDV7, attempt_on, commit},
};

const UPDATE_ORDER: &str = "update orders set note = 'changed' where id = 1";

/// An inbox with a foreign key to `orders`, and three partitions that are due to be created.
async fn with_foreign_key(server: Server) -> Scenario {
    let scenario = Scenario::on(server).await;
    scenario.ok(&["init"]).await;
    let orders = "create table orders (id int primary key, note text);
        insert into orders values (1);
        alter table inbox add order_id int references orders";
    scenario.app.execute(orders).await;
    scenario.skip_days(3);
    scenario
}

fn with_lock_timeout(scenario: &Scenario, arguments: &[&str], timeout: &str) -> Program {
    let config = format!("schedule.lock_timeout = '{timeout}'\nobserver.interval = '300ms'");
    scenario.inboxd(arguments).config(&config)
}

fn failed_waits(scenario: &Scenario) -> usize {
    let log = scenario.server.log();
    log.matches("ERROR:  canceling statement due to").count()
}

async fn pid_of(session: &mut PgConnection) -> i32 {
    let query = sqlx::query_scalar("select pg_backend_pid()");
    query.fetch_one(session).await.unwrap()
}

#[tokio::test]
async fn a_run_does_not_queue_behind_an_idle_transaction_and_the_status_names_it() {
    let scenario = with_foreign_key(Server::start(&[])).await;
    let mut idle = scenario.open_transaction(UPDATE_ORDER).await;
    let pid = pid_of(&mut idle).await;
    scenario.server.clock.step(TimeDelta::seconds(11));

    let run = with_lock_timeout(&scenario, &["run", "--json"], "10s");
    let run = run.run().await;
    assert_eq!(run.done("create"), [""; 0]);
    assert_eq!(failed_waits(&scenario), 0);
    let problems = run.json()["status"]["problems"].to_string();
    assert!(problems.contains(&format!("Session {pid} ")), "{problems}");
    // Today and the next four days still have their partitions.
    assert!(problems.contains("Once the day of the last"), "{problems}");

    commit(idle).await;
    assert_eq!(scenario.run().await.done("create").len(), 3);
}

/// Fails if the next run waits in vain behind an old transaction, or has no step that would.
async fn assert_no_queueing(scenario: &Scenario, statement: &str, case: &str) {
    let idle = scenario.open_transaction(statement).await;
    scenario.server.clock.step(TimeDelta::seconds(11));
    let waits_before = failed_waits(scenario);
    let run = scenario.inboxd_as("postgres", &["run", "--json"]);
    let run = run.config("schedule.lock_timeout = '10s'").run().await;
    assert_eq!(failed_waits(scenario), waits_before, "{case}");
    assert_ne!(run.failures(), [""; 0], "{case}");
    commit(idle).await;
}

#[tokio::test]
async fn no_repair_queues_behind_an_idle_transaction() {
    let scenario = Scenario::inbox().await;
    for damage in [
        "alter table inbox disable trigger inboxd_key",
        "drop trigger inboxd_delete on inbox",
        "drop trigger inboxd_change on inbox_2027_03_01",
        "alter table inbox_2027_03_01 enable row level security",
        "alter table inbox_2027_03_01 drop constraint inbox_2027_03_01_pkey",
    ] {
        scenario.app.execute(damage).await;
        assert_no_queueing(&scenario, "lock inbox in row exclusive mode", damage).await;
        scenario.run().await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn no_step_of_a_removal_queues_behind_an_idle_transaction() {
    let scenario = Scenario::inbox_with(&[UUIDV7, "--retention=1d", "--removal-delay=0s"]).await;
    // No new partition is due, and one has expired.
    scenario.ok(&["policy", "--ahead=1"]).await;
    scenario.skip_days(1);
    scenario.app.execute(FORCE_PLAIN_DETACH).await;
    assert_no_queueing(&scenario, "table inbox", "a plain detach").await;

    let orders = "drop function valid cascade; create table orders (id int primary key, note text);
        alter table inbox add order_id int references orders";
    scenario.app.execute(orders).await;
    assert_no_queueing(&scenario, UPDATE_ORDER, "a concurrent detach").await;

    let reader = scenario.open_transaction("table inbox").await;
    scenario.run().await;
    commit(reader).await;
    assert_no_queueing(&scenario, UPDATE_ORDER, "a pending detach").await;

    let finalize = "alter table inbox detach partition inbox_2027_02_28 finalize";
    scenario.app.execute(finalize).await;
    assert_no_queueing(&scenario, "table orders", "a drop").await;
}

#[tokio::test]
async fn no_attach_queues_behind_an_idle_reader_of_the_default_partition() {
    let scenario = Scenario::inbox_with(&[UUIDV7]).await;
    let default = "create table backlog partition of inbox default";
    scenario.app.execute(default).await;
    scenario.skip_days(1);
    assert_no_queueing(&scenario, "table inbox", default).await;
}

#[tokio::test]
async fn a_transaction_of_unknown_age_blocks_consumers_once_until_the_backoff_has_ended() {
    let scenario = with_foreign_key(Server::start(&[])).await;
    // inboxd's role may not see when a superuser's transaction began.
    let mut idle = scenario.admin.connect().await;
    let begin = format!("begin; {UPDATE_ORDER}");
    attempt_on(&mut idle, &begin).await.unwrap();

    // A manual run has no backoff.
    for runs in 1..=2 {
        with_lock_timeout(&scenario, &["run"], "1500ms").run().await;
        assert_eq!(failed_waits(&scenario), runs);
    }

    let started = scenario.server.clock.now();
    let service = with_lock_timeout(&scenario, &["serve"], "1500ms").start();
    let status = service.status_after("/last_run/started_at", started).await;
    assert_eq!(status["status"], "warning");
    assert_eq!(failed_waits(&scenario), 2);

    commit(idle).await;
    scenario.server.clock.step(TimeDelta::minutes(2));
    let run = service.send("POST", "/v1/runs").await;
    assert!(run.status().is_success());
    service.wait_for_status("healthy").await;
}

#[tokio::test]
async fn a_run_with_the_default_timeout_queues_behind_a_transaction_of_any_age() {
    let scenario = with_foreign_key(Server::start(&[])).await;
    let _idle = scenario.open_transaction(UPDATE_ORDER).await;
    scenario.server.clock.step(TimeDelta::seconds(11));

    scenario.inboxd(&["run"]).run().await;
    assert!(failed_waits(&scenario) > 0);
}

#[tokio::test]
async fn the_guard_is_repaired_although_another_step_has_spent_the_budget() {
    let scenario = with_foreign_key(Server::start(&[])).await;
    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;
    let mut idle = scenario.admin.connect().await;
    let begin = format!("begin; {UPDATE_ORDER}");
    attempt_on(&mut idle, &begin).await.unwrap();

    with_lock_timeout(&scenario, &["run"], "500ms").run().await;

    assert_eq!(failed_waits(&scenario), 1);
    let disabled = "select count(*) from pg_trigger where tgenabled = 'D'";
    assert_eq!(scenario.app.value::<i64>(disabled).await, 0);
}

#[tokio::test]
async fn a_run_queues_behind_autovacuum_which_then_yields() {
    let server = Server::start(&[("autovacuum_naptime", "1")]);
    let scenario = with_foreign_key(server).await;
    let slow_vacuum = "grant pg_read_all_stats to app;
        alter table orders
            set (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
        insert into orders select generate_series(2, 100000)";
    scenario.admin.execute(slow_vacuum).await;
    let vacuum = "select from pg_stat_progress_vacuum where relid = 'orders'::regclass";
    scenario.wait_for(vacuum).await;
    scenario.server.clock.step(TimeDelta::seconds(11));

    let run = with_lock_timeout(&scenario, &["run", "--json"], "10s");
    assert_eq!(run.run().await.done("create").len(), 3);
}

#[tokio::test]
async fn inboxes_that_never_get_their_locks_do_not_starve_another() {
    let scenario = Scenario::empty().await;
    let tables = "create table orders (id int primary key);
        create table customers (id int primary key)";
    scenario.app.execute(tables).await;
    for inbox in ["a", "b", "c"] {
        let init = [
            "init",
            "--inbox",
            inbox,
            "--ahead=2",
            "--retention=1d",
            "--removal-delay=0s",
        ];
        scenario.ok(&init).await;
    }
    scenario.live_days(1).await;
    let foreign_keys = "
        alter table a add order_id int references orders, add customer_id int references customers;
        alter table b add order_id int references orders, add customer_id int references customers;
        alter table c add order_id int references orders";
    scenario.app.execute(foreign_keys).await;
    scenario.skip_days(2);
    let mut busy = scenario.admin.connect().await;
    attempt_on(&mut busy, "begin; insert into customers values (1)")
        .await
        .unwrap();

    for runs in 1..=3 {
        with_lock_timeout(&scenario, &["run"], "1s").run().await;
        assert_eq!(failed_waits(&scenario), runs);
    }
    assert!(scenario.is_attached("c_2027_03_06").await);
    assert!(!scenario.exists("c_2027_03_01").await);
}
