//! The history: after an incident, an operator can find out what happened.

use chrono::{DateTime, TimeDelta, Utc};
use serde_json::{Value, json};

use crate::support::{eventually, scenario::Scenario};

const DISABLE_GUARD: &str = "alter table inbox disable trigger inboxd_guard";

async fn only_event(scenario: &Scenario, kind: &str) -> Value {
    let [event] = scenario.events(kind).await.try_into().unwrap();
    event
}

/// The time in which messages may have been processed twice.
async fn gap(scenario: &Scenario) -> [DateTime<Utc>; 2] {
    let event = only_event(scenario, "exposure").await;
    let (_, times) = event["description"]
        .as_str()
        .unwrap()
        .split_once("between ")
        .unwrap();
    let (from, rest) = times.split_once(" and ").unwrap();
    [from, rest.split_once(" may").unwrap().0].map(|time| time.parse().unwrap())
}

#[tokio::test]
async fn a_run_records_its_repair_and_the_time_since_the_last_run() {
    let scenario = Scenario::second_day().await;
    let clock = &scenario.server.clock;
    let broken_at = clock.now();
    scenario.app.execute(DISABLE_GUARD).await;
    clock.step(TimeDelta::hours(3));
    scenario.follow_remedy().await;

    assert_eq!(scenario.deliver(1).await, Ok(0));
    let repair = only_event(&scenario, "repair").await;
    assert_eq!(
        repair["description"],
        "Repaired inbox: the guard trigger that detects duplicates is missing or disabled"
    );
    let [from, to] = gap(&scenario).await;
    assert!(
        broken_at - TimeDelta::hours(1) < from && from <= broken_at,
        "{from}"
    );
    assert!(to >= broken_at + TimeDelta::hours(3), "{to}");
}

#[tokio::test]
async fn a_service_knows_the_time_in_doubt_to_one_check() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    scenario.server.clock.step(TimeDelta::hours(3));
    let later = scenario.server.clock.now();
    service.status_after("/observed_at", later).await;
    scenario.app.execute(DISABLE_GUARD).await;
    scenario
        .wait_for("select from inboxd.events where kind = 'exposure'")
        .await;
    assert!(gap(&scenario).await[0] > later - TimeDelta::seconds(1));
}

#[tokio::test]
#[ignore = "slow"]
async fn two_replicas_record_a_problem_once_and_each_logs_every_event_once() {
    let scenario = Scenario::inbox().await;
    let services = [scenario.serve().await, scenario.serve().await];
    scenario.app.execute("truncate inbox").await;
    for service in &services {
        service.wait_for_status("failing").await;
    }
    scenario
        .wait_for("select from inboxd.problems where key ~ '^exposure'")
        .await;
    let acknowledge = scenario.inboxd(&["acknowledge", "2027-03-01", "--reason=only\ntests"]);
    acknowledge.env("SUDO_USER", "ada").run().await.success();
    for service in &services {
        service.wait_for_status("healthy").await;
        let has_all = async || Some(service.log()).filter(|log| log.contains("exposure"));
        let log = eventually("the last event is logged", has_all).await;
        let lines = log
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        let event = |line: Value| {
            Some(format!(
                "{} {}",
                line["level"].as_str()?,
                line["fields"]["event"].as_str()?
            ))
        };
        let mut logged = Vec::from_iter(lines.filter_map(event));
        logged.sort();
        assert_eq!(
            logged,
            [
                "ERROR exposure",
                "ERROR problem_began",
                "INFO command",
                "INFO problem_ended"
            ]
        );
    }
    let began = only_event(&scenario, "problem_began").await;
    assert_eq!(
        began["description"],
        "inbox: the messages of Mon 1 Mar are gone"
    );
    only_event(&scenario, "problem_ended").await;
    let text = scenario.ok(&["history"]).await.stdout;
    assert!(
        text.contains("acknowledge public.inbox 2027-03-01 (by ada: “only"),
        "{text}"
    );
}

#[tokio::test]
async fn an_outage_of_the_database_is_recorded_afterwards() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    scenario.server.stop();
    service.wait_for_status("failing").await;
    scenario.server.clock.step(TimeDelta::minutes(150));
    scenario.server.resume();
    service.wait_for_status("healthy").await;
    let ended = only_event(&scenario, "problem_ended").await;
    assert_eq!(
        ended["description"],
        "Problem ended after 2 hours: The database cannot be reached"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn only_runs_that_changed_something_are_recorded_and_old_events_are_pruned() {
    let scenario = Scenario::inbox().await;
    scenario.run().await;
    only_event(&scenario, "run").await;
    scenario
        .ok(&["policy", "--retention=30d", "--reason=audit"])
        .await;
    scenario.skip_days(89);
    scenario.run().await;
    assert_eq!(only_event(&scenario, "policy").await["reason"], "audit");
    scenario.live_days(2).await;
    assert_eq!(scenario.events("policy").await, [(); 0].map(Value::from));
    assert_eq!(scenario.events("run").await.len(), 3);
}

#[tokio::test]
async fn the_api_changes_a_policy_and_unmanages_and_shows_who_did() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=mail"]).await;
    let service = scenario.serve().await;
    for (settings, code) in [
        (json!({ "retention": "1s" }), 400),
        (json!({ "keep_while": "true" }), 400),
        (json!({ "consumer_roles": ["nobody"] }), 400),
        (json!({ "retention": "30d" }), 200),
    ] {
        let request = service.request("PATCH", "/v1/inboxes/inbox/policy?reason=audit");
        assert_eq!(
            request.json(&settings).send().await.unwrap().status(),
            code,
            "{settings}"
        );
    }
    assert_eq!(
        service.status().await.unwrap()["inboxes"][1]["retention_days"],
        7
    );
    let unmanage = service.request("DELETE", "/v1/inboxes/mail").send().await;
    assert_eq!(unmanage.unwrap().status(), 204);
    scenario.ok(&["hold", "2027-03-02"]).await;

    let events = service
        .request("GET", "/v1/events?inbox=inbox")
        .send()
        .await;
    let event = &events.unwrap().json::<Value>().await.unwrap()["items"][1];
    assert_eq!(
        [&event["kind"], &event["actor"], &event["reason"]],
        ["policy", "admin", "audit"]
    );
    let table = scenario.ok(&["status"]).await.stdout;
    let [_database, _header, row, _last_run] = Vec::from_iter(table.lines()).try_into().unwrap();
    let mut cells = Vec::from_iter(
        row.split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty()),
    );
    assert!(cells.remove(4).ends_with(" kB"), "{table}");
    assert_eq!(
        cells,
        [
            "public.inbox",
            "healthy",
            "message_id",
            "30 days",
            "7 days",
            "2027-03-02"
        ]
    );
}

#[tokio::test]
async fn a_reason_cannot_control_the_terminal() {
    let scenario = Scenario::inbox().await;
    scenario
        .ok(&["pause", "--for=1h", "--reason=a\x1b[2J"])
        .await;
    let history = scenario.ok(&["history"]).await.stdout;
    assert!(history.contains(r"a\u001b[2J"), "{history:?}");
}
