//! The service calls for help when it stops creating or dropping partitions, and only then.

use chrono::TimeDelta;
use serde_json::{Value, json};

use super::webhook::Receiver;
use crate::support::{
    Service, eventually,
    scenario::{GUARDED, Scenario, UUIDV7, attempt, insert_id, later_message_id, refuse_sql},
};

const STRICT: &str = "/healthz?fail_on=warning";

/// Something that blocks maintenance.
enum Obstacle {
    /// A superuser's statements that cause it, and that remove it.
    Sql(String, &'static str),
    /// A statement in a transaction that stays open.
    Transaction(&'static str),
}

async fn wait_for_code(service: &Service, path: &str, code: u16) -> Value {
    eventually(&format!("{code} from {path}"), async || {
        let response = service.request("GET", path).send().await.ok()?;
        (response.status() == code).then_some(response.json().await.ok()?)
    })
    .await
}

/// Puts the obstacle in the way of a run that creates one partition and drops another.
async fn assert_alarm_and_recovery(mode: &str, obstacle: Obstacle, kind: &str) {
    let flags = [mode, "--retention=1d", "--removal-delay=0s", "--ahead=2"];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.live_days(1).await;
    scenario.server.clock.step(TimeDelta::hours(25));
    let mut transaction = None;
    match &obstacle {
        Obstacle::Sql(cause, _) => scenario.admin.execute(cause).await,
        Obstacle::Transaction(sql) => transaction = Some(scenario.open_transaction(sql).await),
    }

    let mut receiver = Receiver::start().await;
    let config = format!("{}\nschedule.cron = '*/5 * * * * *'", receiver.config);
    let service = scenario.inboxd(&["serve"]).config(&config).start();
    assert!(receiver.problem_of_kind(kind).await["remedy"].is_string());
    wait_for_code(&service, STRICT, 503).await;
    wait_for_code(&service, "/healthz", 200).await;

    match obstacle {
        Obstacle::Sql(_, cure) => scenario.admin.execute(cure).await,
        Obstacle::Transaction(_) => drop(transaction),
    }
    // The obstacle may have stopped the build of the filter too, which then has a backoff.
    scenario.server.clock.step(TimeDelta::minutes(4));
    receiver.wait_for("healthy").await;
    wait_for_code(&service, STRICT, 200).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_that_cannot_be_created_raises_an_alarm_until_the_cause_is_removed() {
    let trigger = Obstacle::Sql(refuse_sql("create table"), "drop event trigger refuse");
    let privilege = Obstacle::Sql(
        "revoke create on schema inboxd_partitions from app".into(),
        "grant create on schema inboxd_partitions to app",
    );
    let lock = Obstacle::Transaction("lock only inbox in share update exclusive mode");
    tokio::join!(
        assert_alarm_and_recovery(GUARDED, trigger, "missing_partition"),
        assert_alarm_and_recovery(UUIDV7, privilege, "missing_partition"),
        assert_alarm_and_recovery(GUARDED, lock, "missing_partition"),
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_that_cannot_be_dropped_raises_an_alarm_until_the_cause_is_removed() {
    let trigger = Obstacle::Sql(refuse_sql("drop table"), "drop event trigger refuse");
    let view = Obstacle::Sql(
        "create view mine as table inbox_2027_03_01".into(),
        "drop view mine",
    );
    let reader = Obstacle::Transaction("table inbox_2027_03_01");
    tokio::join!(
        assert_alarm_and_recovery(UUIDV7, trigger, "removal"),
        assert_alarm_and_recovery(GUARDED, view, "removal"),
        assert_alarm_and_recovery(UUIDV7, reader, "removal"),
    );
}

#[tokio::test]
async fn used_up_partitions_are_failing_although_inserts_work_and_are_still_tested() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.admin.execute(&refuse_sql("create table")).await;
    scenario.skip_days(2);

    let service = scenario.serve().await;
    let health = wait_for_code(&service, "/healthz", 503).await;
    assert_eq!(health["problems"][0], "inbox: the partitions are used up");
    let problem = &service.status().await.unwrap()["problems"][0];
    assert!(
        problem["detail"].to_string().contains("no DDL today"),
        "{problem}"
    );
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert_eq!(scenario.deliver(2).await, Ok(1));
    drop(service);

    scenario
        .app
        .execute("alter table inbox add constraint mine check (false) not valid")
        .await;
    let status = scenario.inboxd(&["status"]).run().await.stdout;
    assert!(
        status.contains("test of the inbox") || status.contains("test insert"),
        "{status}"
    );
    scenario
        .app
        .execute("alter table inbox drop constraint mine")
        .await;

    scenario.ok(&["pause", "--for=1h"]).await;
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    assert_eq!(status["status"], "warning");

    scenario.ok(&["resume"]).await;
    scenario.admin.execute("drop event trigger refuse").await;
    assert_eq!(scenario.run().await.json()["status"]["problems"], json!([]));
}

/// Steps the clock right after a health check. A step during a check would look like a difference
/// between the clocks of the host and the database.
pub(super) async fn step_between_checks(scenario: &Scenario, service: &Service, by: TimeDelta) {
    let clock = &scenario.server.clock;
    service.status_after("/observed_at", clock.now()).await;
    clock.step(by);
}

/// Delivers new messages and duplicates, and asks for the health, until the service has made a run.
async fn work_until_next_run(scenario: &Scenario, service: &Service, days: u32, sent: &mut u32) {
    let since = scenario.server.clock.now() - TimeDelta::hours(1);
    let work = async {
        for _ in 0..600 {
            *sent += 1;
            let insert = insert_id(later_message_id(days, *sent));
            let twice = format!("{insert}; {insert}");
            assert_eq!(attempt(&scenario.app, &twice).await, Ok(1));
            assert_no_alarm(service).await;
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        () = work => panic!("there was no run: {}", service.log()),
        _ = service.status_after("/last_run/started_at", since) => assert_no_alarm(service).await,
    }
}

async fn assert_no_alarm(service: &Service) {
    let response = service.send("GET", STRICT).await;
    if response.status() != 200 {
        // A busy machine can still delay a step of the clock into a check.
        let health: Value = response.json().await.unwrap();
        for title in health["problems"].as_array().unwrap() {
            assert!(title.to_string().contains("The clocks"), "{health}");
        }
        wait_for_code(service, STRICT, 200).await;
    }
}

async fn live_ten_days(mode: &str) {
    let scenario = Scenario::inbox_with(&[mode, "--retention=3d"]).await;
    let start = async || {
        let program = scenario.inboxd(&["serve"]);
        // Each step of the clock passes one of these times.
        let config = "observer.interval = '300ms'\nschedule.cron = '1 0,12 * * *'";
        let service = program.config(config).start();
        eventually("the first health check", async || service.status().await).await;
        assert_no_alarm(&service).await;
        service
    };
    scenario.server.clock.step(TimeDelta::minutes(2));
    let (mut service, mut sent) = (start().await, 1);

    for days in 1..=10 {
        for _midnight_and_noon in 0..2 {
            step_between_checks(&scenario, &service, TimeDelta::hours(12)).await;
            work_until_next_run(&scenario, &service, days, &mut sent).await;
        }
        if days == 5 {
            service.signal("TERM");
            assert!(service.ended().await.success());
            service = start().await;
        }
    }
    assert!(!scenario.exists("inbox_2027_03_04").await);
    assert!(scenario.is_attached("inbox_2027_03_08").await);
    assert!(scenario.is_attached("inbox_2027_03_18").await);
}

#[tokio::test]
#[ignore = "slow"]
async fn ten_undisturbed_days_with_a_restart_raise_no_alarm_in_either_mode() {
    tokio::join!(live_ten_days(GUARDED), live_ten_days(UUIDV7));
}
