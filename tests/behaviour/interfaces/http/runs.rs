//! A request for a run can limit its removals, and a failed change says whether it had no effect.

use super::*;
use crate::support::scenario::{FIRST_PARTITION, Scenario, commit};

const RUN_LOCK: i64 = 0x696e_626f_7864;

fn location(response: &Response) -> &str {
    assert_eq!(response.status(), 202);
    response.headers()["location"].to_str().unwrap()
}

#[tokio::test]
async fn a_run_keeps_to_its_list_of_removals_although_a_pause_ends_while_it_waits() {
    let scenario = Scenario::first_partition_due().await;
    let service = scenario.serve().await;
    scenario.ok(&["pause", "--for=1h"]).await;
    let lock = format!("select pg_advisory_xact_lock({RUN_LOCK})");
    let other_process = scenario.open_transaction(&lock).await;

    // The list of a database with many tenants is long.
    let others = Vec::from_iter((0..2000).map(|n| format!("tenant_{n}.{FIRST_PARTITION}")));
    let request_listed = async || {
        let body = json!({ "remove_only": others });
        let request = service.request("POST", "/v1/runs").json(&body);
        request.send().await.unwrap()
    };
    let started = request_listed().await;
    let refusal = json(request_listed().await).await;
    assert_eq!(refusal["type"], "urn:inboxd:in-progress");

    scenario.ok(&["resume"]).await;
    drop(other_process);
    eventually("the end of the run", async || {
        (get(&service, location(&started)).await["state"] == "finished").then_some(())
    })
    .await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);

    // A request without a list removes whatever is due, and needs no content type.
    eventually("the removal", async || {
        let request = service.request("POST", "/v1/runs").body("{}");
        assert_eq!(request.send().await.unwrap().status(), 202);
        (!scenario.exists(FIRST_PARTITION).await).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_request_that_joins_a_run_with_a_list_of_removals_still_gets_its_own() {
    let scenario = Scenario::first_partition_due().await;
    let service = scenario.serve().await;
    let lock = format!("select pg_advisory_xact_lock({RUN_LOCK})");
    let other_process = scenario.open_transaction(&lock).await;

    let body = json!({ "remove_only": [] });
    let request = service.request("POST", "/v1/runs").json(&body);
    let started = request.send().await.unwrap();
    let joined = service.send("POST", "/v1/runs").await;
    assert_eq!(location(&joined), location(&started));

    drop(other_process);
    eventually("the removal", async || {
        (!scenario.exists(FIRST_PARTITION).await).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_run_that_finishes_an_unlisted_detach_does_not_repeat_its_failure() {
    let scenario = Scenario::first_partition_due().await;
    let service = scenario.serve().await;
    let reader = scenario.open_transaction("table inbox").await;
    assert_eq!(scenario.run().await.failures().len(), 1);
    commit(reader).await;

    let body = json!({ "remove_only": [] });
    let request = service.request("POST", "/v1/runs").json(&body);
    let started = request.send().await.unwrap();
    let run = eventually("the end of the run", async || {
        let run = get(&service, location(&started)).await;
        (run["state"] != "running").then_some(run)
    })
    .await;

    let steps = run["steps"].as_array().unwrap();
    let outcomes = Vec::from_iter(steps.iter().map(|step| &step["outcome"]));
    assert_eq!(outcomes, ["done"], "{run}");
    assert!(scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn a_failed_change_is_said_to_have_no_effect_only_if_it_has_made_no_connection() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let pause = async || {
        let body = json!({ "until": "2027-03-02T00:00:00Z" });
        let request = service.request("PUT", "/v1/pause").json(&body);
        let problem = json(request.send().await.unwrap()).await;
        assert_eq!(problem["type"], "urn:inboxd:unavailable", "{problem}");
        problem["nothing_changed"].clone()
    };

    let break_connection = "create function quit() returns trigger language plpgsql
          as 'begin perform pg_terminate_backend(pg_backend_pid()), pg_sleep(10); return null; end';
        create trigger quit before insert on inboxd.pause execute function quit()";
    scenario.app.execute(break_connection).await;
    assert_eq!(pause().await, Value::Null);

    scenario.server.stop();
    assert_eq!(pause().await, true);
}
