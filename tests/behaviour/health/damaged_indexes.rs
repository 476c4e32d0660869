//! A damaged index makes the test insert fail, and no repair helps. The repairs then back off, the
//! deduplication gap stays open, and the other maintenance continues.

use chrono::TimeDelta;
use serde_json::Value;

use crate::support::{
    Service, eventually,
    filter::without_guard,
    indexes::{NOT_RECOGNISED, without_index},
    scenario::{FIRST_PARTITION, Scenario, UUIDV7, insert, message_id},
};

/// An inbox whose first partition has the messages 1 to 3, none of which is in its index.
pub(super) async fn with_incomplete_index(flags: &[&str]) -> Scenario {
    let scenario = Scenario::empty().await;
    scenario.ok(&[&["init", "--ahead=2"], flags].concat()).await;
    let messages = [1, 2, 3].map(insert).join(";");
    without_index(&scenario, FIRST_PARTITION, &messages).await;
    // Without statistics, the test insert of a UUIDv7 inbox would look for its row in that index.
    scenario.admin.execute("analyze inbox").await;
    scenario
}

/// A guarded inbox with an incomplete index, whose first failed test has had its repair.
pub(crate) async fn after_first_repair(flags: &[&str]) -> Scenario {
    let scenario = with_incomplete_index(flags).await;
    scenario.skip_days(1);
    for _ in 0..2 {
        assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
    }
    assert_eq!(count_events(&scenario, "repair").await, 1);
    scenario
}

pub(super) async fn count_events(scenario: &Scenario, kind: &str) -> i64 {
    let query = format!("select count(*) from inboxd.events where kind = '{kind}'");
    scenario.app.value(&query).await
}

async fn count_runs(scenario: &Scenario) -> i64 {
    scenario.app.value("select count(*) from inboxd.runs").await
}

/// Waits for several health checks of each service, which must all be failing. Returns the last.
pub(super) async fn assert_stays_failing(scenario: &Scenario, services: &[Service]) -> Value {
    let mut status = Value::Null;
    for service in services.iter().cycle().take(4) {
        let now = scenario.server.clock.now();
        status = service.status_after("/observed_at", now).await;
        assert_eq!(status["status"], "failing", "{status}");
    }
    status
}

#[tokio::test]
async fn commands_share_one_backoff_and_the_status_advises_a_reindex() {
    let scenario = after_first_repair(&[]).await;
    for (minutes, repairs) in [(0, 1), (2, 2), (2, 2), (2, 3)] {
        scenario.server.clock.step(TimeDelta::minutes(minutes));
        assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
        assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
        assert_eq!(count_events(&scenario, "repair").await, repairs);
    }

    let repair = scenario.inboxd(&["repair", "--json"]).run().await;
    assert_eq!(repair.done("filter"), ["inbox"]);
    // A superuser sends no test insert, and so must not end the gap.
    let run = scenario.inboxd_as("postgres", &["run", "--json"]);
    let problems = &run.run().await.json()["status"]["problems"];
    assert_eq!(problems[0]["title"], NOT_RECOGNISED, "{problems}");
    assert_eq!(count_events(&scenario, "exposure").await, 0);

    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(count_events(&scenario, "count").await, 0);

    let remedy = problems[0]["remedy"].as_str().unwrap();
    assert!(remedy.contains("not during a pause that"), "{remedy}");
    let reindex = remedy.split('`').find(|part| part.starts_with("reindex"));
    scenario.app.execute(reindex.expect(remedy)).await;
    assert_eq!(scenario.run().await.steps(), ["count_doubled inbox"]);
    let doubled = "inbox: 1 message was accepted twice";
    assert_eq!(scenario.problems().await, [doubled]);
    assert_eq!(count_events(&scenario, "exposure").await, 1);
    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn the_backoff_and_the_gap_outlast_a_new_wording_and_a_rename() {
    let scenario = after_first_repair(&[]).await;
    let change = "update inboxd.events set description = 'reworded', detail = null;
        update inboxd.problems set title = 'reworded' where inbox is not null;
        alter table inbox rename to orders";
    scenario.app.execute(change).await;

    let marks = "select count(*) from inboxd.events where description ~ 'accepted as new.*repair'";
    for (minutes, expected) in [(0, 0), (2, 1), (2, 1), (2, 2)] {
        scenario.server.clock.step(TimeDelta::minutes(minutes));
        assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
        assert_eq!(scenario.app.value::<i64>(marks).await, expected);
    }
    assert_eq!(count_events(&scenario, "exposure").await, 0);

    scenario.app.execute("reindex table orders").await;
    scenario.run().await;
    assert_eq!(count_events(&scenario, "exposure").await, 1);
    scenario.ok(&["unmanage", "--inbox=orders"]).await;
    let left = "select count(*) from inboxd.problems where key ~ '^exposure'";
    assert_eq!(scenario.app.value::<i64>(left).await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn two_services_and_a_restart_share_one_backoff_and_recover_after_a_reindex() {
    let scenario = with_incomplete_index(&[]).await;
    scenario.skip_days(1);
    let mut services = vec![scenario.serve().await, scenario.serve().await];
    for (minutes, repairs) in [(0, 1), (2, 2), (2, 2), (2, 3)] {
        scenario.server.clock.step(TimeDelta::minutes(minutes));
        eventually("the repair", async || {
            (count_events(&scenario, "repair").await >= repairs).then_some(())
        })
        .await;
        assert_stays_failing(&scenario, &services).await;
        services[0] = scenario.serve().await;
        assert_stays_failing(&scenario, &services).await;
        assert_eq!(count_events(&scenario, "repair").await, repairs);
    }
    assert_eq!(count_events(&scenario, "exposure").await, 0);
    assert_eq!(count_events(&scenario, "count").await, 0);

    scenario.app.execute("reindex table inbox").await;
    for service in &services {
        service.wait_for_status("healthy").await;
    }
    scenario
        .wait_for("select from inboxd.events where kind = 'count'")
        .await;
    assert_eq!(count_events(&scenario, "exposure").await, 1);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_uuidv7_inbox_has_one_gap_and_no_run_until_the_test_passes() {
    let scenario = with_incomplete_index(&[UUIDV7]).await;
    let services = [scenario.serve().await];
    services[0].wait_for_status("failing").await;
    let runs = count_runs(&scenario).await;
    let status = assert_stays_failing(&scenario, &services).await;
    assert_eq!(count_runs(&scenario).await, runs);
    let remedy = status["problems"][0]["remedy"].as_str().unwrap();
    assert!(remedy.contains("`reindex table") && !remedy.contains("inboxd repair"));

    assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));
    assert_eq!(count_events(&scenario, "exposure").await, 0);
    scenario.app.execute("reindex table inbox").await;
    services[0].wait_for_status("healthy").await;
    assert_eq!(count_events(&scenario, "exposure").await, 1);
}

#[tokio::test]
async fn a_lock_on_the_row_that_has_failed_does_not_let_the_test_pass() {
    let scenario = after_first_repair(&[]).await;
    let consumer = scenario.open_transaction("select from inbox for update");
    let _consumer = consumer.await;
    assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
}

#[tokio::test]
async fn the_test_passes_after_a_reindex_although_a_pause_allows_no_further_repair() {
    let scenario = after_first_repair(&[]).await;
    scenario.ok(&["pause", "--for=1h"]).await;
    scenario.server.clock.step(TimeDelta::minutes(2));
    assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
    scenario.app.execute("reindex table inbox").await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn partitions_come_and_go_and_another_inbox_is_healthy_while_the_test_fails() {
    let scenario = after_first_repair(&["--retention=1d", "--removal-delay=0s"]).await;
    scenario.ok(&["init", "--inbox=other", "--ahead=2"]).await;
    // Each day's first row is missing from its index, so the test fails on the following day too.
    for day in 2..=5 {
        let partition = format!("inbox_2027_03_0{day}");
        without_index(&scenario, &partition, &insert(day * 10)).await;

        scenario.skip_days(1);
        let run = scenario.inboxd(&["run", "--json"]).run().await;
        let created = ["inbox", "other"].map(|name| format!("{name}_2027_03_0{}", day + 3));
        assert_eq!(run.done("create"), created);
        assert!(run.done("filter").contains(&"inbox".into()), "{run:?}");
        assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
    }
    assert!(!scenario.exists("inbox_2027_03_02").await);
    assert_eq!(count_events(&scenario, "exposure").await, 0);
    let repairs_of_other =
        "select count(*) from inboxd.events where kind = 'repair' and inboxes = '{public.other}'";
    assert_eq!(scenario.app.value::<i64>(repairs_of_other).await, 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_disabled_trigger_is_repaired_at_once_three_times_during_the_backoff() {
    let scenario = after_first_repair(&[]).await;
    let service = scenario.serve().await;
    // The wait for each repair times out long before the backoff of two minutes ends.
    for _ in 0..3 {
        let disable = "alter table inbox disable trigger inboxd_guard";
        scenario.app.execute(disable).await;
        let is_enabled = "select from pg_trigger
            where tgrelid = 'inbox'::regclass and tgname = 'inboxd_guard' and tgenabled = 'A'";
        scenario.wait_for(is_enabled).await;
        let now = scenario.server.clock.now();
        service.status_after("/observed_at", now).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_single_failed_test_is_repaired_at_once_and_again_after_two_quiet_hours() {
    let scenario = Scenario::second_day().await;
    // The filter lacks the only row of yesterday, so a repair helps.
    let outwit_filter = async |number| {
        let id = message_id(number);
        let row = format!(
            "delete from inbox; insert into inbox values ('{id}', 'test', null, '2027-03-01')"
        );
        scenario.admin.execute(&without_guard(&row)).await;
        assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);
        scenario.inboxd(&["run"]).run().await.code == Some(0)
    };

    assert!(outwit_filter(2).await);
    assert!(!outwit_filter(3).await, "a passed test keeps the backoff");
    scenario.server.clock.step(TimeDelta::minutes(2));
    scenario.run().await;

    scenario.server.clock.step(TimeDelta::hours(2));
    assert!(outwit_filter(4).await);
    scenario.server.clock.step(TimeDelta::minutes(2));
    assert!(outwit_filter(5).await, "the backoff has started afresh");
}
