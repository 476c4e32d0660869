//! After a deduplication gap, the doubled messages are counted, and reported until they are
//! acknowledged.

use std::ops::Range;

use serde_json::Value;

use super::webhook::Receiver;
use crate::support::{
    eventually,
    filter::FAIL_BUILDS,
    scenario::{FIRST_PARTITION, Scenario, attempt, commit, insert, message_id},
};

const NOT_COUNTED: &str = "inbox: the messages that were processed twice cannot be counted";

fn inserts(numbers: Range<u32>) -> String {
    let statements: Vec<String> = numbers.map(insert).collect();
    statements.join(";")
}

/// Delivers these messages while the guard is switched off.
async fn deliver_unguarded(scenario: &Scenario, numbers: Range<u32>) {
    let incident = format!(
        "alter table inbox disable trigger all; {}; alter table inbox enable trigger all",
        inserts(numbers)
    );
    scenario.admin.execute(&incident).await;
}

/// An inbox that got the messages 1 to 100 yesterday.
async fn with_messages_of_yesterday() -> Scenario {
    let scenario = Scenario::inbox().await;
    scenario.app.execute(&inserts(1..101)).await;
    scenario.live_days(1).await;
    scenario
}

async fn counts_in_history(scenario: &Scenario) -> Vec<String> {
    let events = scenario.events("count").await;
    events
        .iter()
        .map(|event| event["description"].as_str().unwrap())
        .map(|text| text.split_once(" has ").unwrap().1.to_owned())
        .collect()
}

/// Runs the query in a problem's remedy, and returns the number of its rows.
async fn count_listed(scenario: &Scenario, problem: &Value) -> u64 {
    let remedy = problem["remedy"].as_str().unwrap();
    let query = remedy.split('`').find(|part| part.starts_with("select"));
    attempt(&scenario.app, query.unwrap()).await.unwrap()
}

#[tokio::test]
async fn a_quick_repair_does_not_hide_doubled_messages_from_webhook_and_metrics() {
    let scenario = with_messages_of_yesterday().await;
    let mut receiver = Receiver::start().await;
    let service = scenario.inboxd(&["serve"]).config(&receiver.config).start();
    service.wait_for_status("healthy").await;

    deliver_unguarded(&scenario, 1..101).await;
    let problem = receiver.problem_of_kind("doubled_messages").await;
    assert_eq!(problem["title"], "inbox: 100 messages were accepted twice");
    assert_eq!(count_listed(&scenario, &problem).await, 100);
    service.wait_for_status("warning").await;
    let metrics = service.send("GET", "/metrics").await.text().await.unwrap();
    let series = r#"inboxd_doubled_messages{inbox="public.inbox"} 100"#;
    assert!(metrics.contains(series), "{metrics}");

    let acknowledge = "/v1/inboxes/inbox/doubled/acknowledge?reason=refunded";
    assert_eq!(service.send("POST", acknowledge).await.status(), 204);
    let status = service.wait_for_status("healthy").await;
    assert_eq!(status["inboxes"][0]["doubled_messages"], 0);
    let rows: i64 = scenario.app.value("select count(*) from inbox").await;
    assert_eq!(rows, 200);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_gap_that_only_the_health_check_has_seen_is_counted() {
    let scenario = with_messages_of_yesterday().await;
    let service = scenario.serve().await;
    // The lock of src/service/postgres/advisory_locks.rs, which a long run would hold.
    let run_lock = "select pg_advisory_xact_lock(x'696e626f7864'::bigint)";
    let other_run = scenario.open_transaction(run_lock).await;

    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    service.wait_for_status("failing").await;
    let enable = "alter table inbox enable always trigger inboxd_guard";
    scenario.app.execute(enable).await;
    commit(other_run).await;

    let doubled = "inbox: 1 message was accepted twice".to_owned();
    eventually("the count", async || {
        scenario.problems().await.contains(&doubled).then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_warning_lasts_until_it_is_acknowledged_and_a_later_gap_counts_afresh() {
    let scenario = with_messages_of_yesterday().await;
    deliver_unguarded(&scenario, 100..103).await;
    for _ in 0..2 {
        scenario.inboxd(&["run"]).run().await;
        let problems = scenario.problems().await;
        assert_eq!(problems, ["inbox: 1 message was accepted twice"]);
        scenario.skip_days(1);
    }
    scenario.ok(&["acknowledge", "--doubled"]).await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    let again = scenario.inboxd(&["acknowledge", "--doubled"]).run().await;
    again.fails(1, "has no warning about messages that were processed twice");

    // A pause does not keep a repair from counting.
    scenario.ok(&["pause", "--for=1h"]).await;
    deliver_unguarded(&scenario, 1..3).await;
    scenario.inboxd(&["repair"]).run().await;
    let warning = "inbox: 3 messages were accepted twice".to_owned();
    assert!(scenario.problems().await.contains(&warning));
    assert_eq!(
        counts_in_history(&scenario).await,
        [
            "1 message that was processed twice",
            "3 messages that were processed twice"
        ]
    );
}

#[tokio::test]
async fn a_gap_that_doubled_nothing_ends_healthy_and_the_history_says_so() {
    let scenario = with_messages_of_yesterday().await;
    deliver_unguarded(&scenario, 101..110).await;
    scenario.run().await;
    scenario.live_days(1).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(
        counts_in_history(&scenario).await,
        ["0 messages that were processed twice"]
    );
}

#[tokio::test]
async fn duplicates_of_a_detached_partition_are_counted_once_it_is_attached_again() {
    let scenario = with_messages_of_yesterday().await;
    let detach = format!("alter table inbox detach partition {FIRST_PARTITION}");
    scenario.app.execute(&detach).await;
    scenario.app.execute(&inserts(1..6)).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: 5 messages were accepted twice"]
    );
}

#[tokio::test]
async fn messages_that_today_has_accepted_twice_without_its_unique_key_are_counted() {
    let scenario = Scenario::inbox().await;
    let drop_key = format!("alter table {FIRST_PARTITION} drop constraint {FIRST_PARTITION}_pkey");
    scenario.app.execute(&drop_key).await;
    for _ in 0..2 {
        scenario.app.execute(&inserts(11..16)).await;
    }
    scenario.inboxd(&["run"]).run().await;

    let delete_surplus = format!(
        "delete from {FIRST_PARTITION} as surplus using {FIRST_PARTITION} as kept
         where surplus.message_id = kept.message_id and surplus.ctid > kept.ctid"
    );
    scenario.app.execute(&delete_surplus).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: 5 messages were accepted twice"]
    );
    assert_eq!(
        counts_in_history(&scenario).await,
        ["accepted at least 5 messages twice"]
    );
}

#[tokio::test]
async fn messages_are_counted_even_if_the_filter_cannot_be_built() {
    let scenario = with_messages_of_yesterday().await;
    scenario.admin.execute(FAIL_BUILDS).await;
    deliver_unguarded(&scenario, 1..4).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(
        scenario.problems().await,
        [
            "inbox: the duplicate filter is out of date",
            "inbox: 3 messages were accepted twice"
        ]
    );
}

#[tokio::test]
async fn a_gap_is_not_repaired_before_its_count_is_stored_as_due() {
    let scenario = with_messages_of_yesterday().await;
    let fail = "create function fail() returns trigger language plpgsql
            as $$ begin raise disk_full; end $$;
        create trigger fail before update on inboxd.inboxes execute function fail()";
    scenario.admin.execute(fail).await;
    deliver_unguarded(&scenario, 1..2).await;
    scenario.inboxd(&["run"]).run().await.fails(1, "53100");

    scenario.admin.execute("drop function fail cascade").await;
    scenario.inboxd(&["run"]).run().await;
    let problems = scenario.problems().await;
    assert_eq!(problems, ["inbox: 1 message was accepted twice"]);
}

#[tokio::test]
async fn a_count_that_fails_backs_off_and_is_a_warning_until_it_succeeds_or_is_acknowledged() {
    let scenario = with_messages_of_yesterday().await;
    // Only the statement that stores the result of a count fails.
    let fail = "create function fail() returns trigger language plpgsql as $$ begin
            if current_query() ~ 'greatest.doubled_messages' then raise disk_full; end if;
            return null;
        end $$;
        create trigger fail before update on inboxd.inboxes execute function fail()";
    scenario.admin.execute(fail).await;

    deliver_unguarded(&scenario, 1..3).await;
    let run = scenario.inboxd(&["run", "--json"]).run().await.json();
    let count = run["run"]["steps"].as_array().unwrap().last().unwrap();
    assert_eq!(count["action"], "count_doubled", "{run}");
    assert_eq!(count["retry"]["failures"], 1, "{run}");
    assert_eq!(scenario.problems().await, [NOT_COUNTED]);
    scenario.ok(&["acknowledge", "--doubled"]).await;
    assert_eq!(scenario.run().await.steps(), [""; 0]);
    assert_eq!(scenario.problems().await, [""; 0]);

    deliver_unguarded(&scenario, 3..4).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.problems().await, [NOT_COUNTED]);
    scenario.admin.execute("drop function fail cascade").await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: 3 messages were accepted twice"]
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn keys_with_a_null_and_the_rows_of_an_adopted_table_without_a_key_are_not_counted() {
    let scenario = Scenario::empty().await;
    let id = message_id(1);
    let table = format!(
        "create table inbox (message_id uuid, topic text, at timestamptz default clock_timestamp(),
             unique (message_id, at)) partition by range (at);
         create table inbox_all partition of inbox for values from (minvalue) to (maxvalue);
         insert into inbox values ('{id}', 'first'), ('{id}', 'second')"
    );
    scenario.app.execute(&table).await;
    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--yes",
        "--watch=0s",
        "--retention=7d",
    ];
    scenario.ok(&adopt).await;

    let without_id = "insert into inbox (topic) values ('no id')";
    for _ in 0..3 {
        scenario.live_days(1).await;
        scenario.app.execute(without_id).await;
    }
    // This moves one of the two rows out of the adopted table.
    assert_eq!(scenario.deliver(1).await, Ok(0));

    deliver_unguarded(&scenario, 2..3).await;
    scenario.run().await;
    assert_eq!(
        counts_in_history(&scenario).await,
        ["0 messages that were processed twice"]
    );
}
