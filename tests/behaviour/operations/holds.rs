//! A hold or a pause keeps a partition, whenever it comes and whatever becomes of names.

use serde_json::{Value, json};

use crate::support::{
    eventually,
    gate::{Gate, start_command},
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, commit},
};

const HOLD: &[&str] = &["hold", FIRST_DAY];
const PAUSE: &[&str] = &["pause", "--for", "1h"];

#[tokio::test]
#[ignore = "slow"]
async fn a_released_partition_is_removed_after_a_whole_removal_delay() {
    let scenario = Scenario::first_partition_due().await;
    scenario.ok(HOLD).await;
    scenario.ok(&["release", FIRST_DAY]).await;
    assert_eq!(scenario.run().await.done("drop"), [""; 0]);
    scenario.live_days(2).await;
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn a_second_hold_or_pause_keeps_the_reason_or_names_the_one_that_it_replaces() {
    let scenario = Scenario::inbox().await;
    for command in [HOLD, PAUSE] {
        let run = async |flags: &[&str]| scenario.ok(&[command, flags].concat()).await;
        for flags in [&["--reason=audit"][..], &[], &["--reason=audit"]] {
            let text = run(flags).await.stdout;
            assert!(!text.contains("replaces"), "{text}");
            let status = scenario.inboxd(&["status", "--json"]).run().await.json();
            let reason = match command {
                HOLD => &status["inboxes"][0]["holds"][FIRST_DAY],
                _ => &status["paused"]["reason"],
            };
            assert_eq!(reason, "audit", "{command:?} {flags:?}");
        }
        let text = run(&["--reason=lawsuit"]).await.stdout;
        assert!(text.contains(r#"earlier one, which was "audit""#), "{text}");
        let json = run(&["--reason=appeal", "--json"]).await.json();
        assert_eq!(json["replaced_reason"], "lawsuit");
    }

    let service = scenario.serve().await;
    let hold = format!("/v1/inboxes/inbox/partitions/{FIRST_DAY}/hold");
    for (query, expected) in [
        ("", json!({ "reason": "appeal" })),
        (
            "?reason=new",
            json!({ "reason": "new", "replaced_reason": "appeal" }),
        ),
    ] {
        let response = service.send("PUT", &format!("{hold}{query}")).await;
        assert_eq!(response.json::<Value>().await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_paused_run_changes_nothing() {
    let scenario = Scenario::first_partition_due().await;
    scenario.ok(PAUSE).await;
    assert_eq!(scenario.run().await.steps(), [""; 0]);
    scenario.ok(&["resume"]).await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hold_or_a_pause_during_the_detach_keeps_the_partition_attached() {
    for command in [HOLD, PAUSE] {
        let scenario = Scenario::first_partition_due().await;
        let reader = scenario
            .open_transaction("select count(*) from inbox")
            .await;
        let mut run = scenario.inboxd(&["run"]).start();
        scenario
            .wait_for("select from pg_inherits where inhdetachpending")
            .await;
        run.signal("STOP");
        let mut command = scenario.inboxd(command).start();
        let is_stored = "select from inboxd.events where description ~ '^(hold|pause) '";
        scenario.wait_for(is_stored).await;
        commit(reader).await;
        run.signal("CONT");
        assert!(command.ended().await.success());
        run.ended().await;
        assert!(scenario.is_attached(FIRST_PARTITION).await, "{}", run.log());
        assert_eq!(scenario.deliver(1).await, Ok(0));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_retention_that_is_raised_during_the_detach_keeps_the_partition() {
    let scenario = Scenario::first_partition_due().await;
    let reader = scenario.open_transaction("table inbox").await;
    let mut run = scenario.inboxd(&["run"]).start();
    scenario
        .wait_for("select from pg_inherits where inhdetachpending")
        .await;
    run.signal("STOP");
    let raise = r#"do $$ begin execute format('comment on column inbox.inbox_day is %L',
        regexp_replace(col_description('inbox'::regclass, 4), '"retention":"[^"]+"',
            '"retention":"30days"')); end $$"#;
    scenario.app.execute(raise).await;
    commit(reader).await;
    run.signal("CONT");
    run.ended().await;
    assert!(scenario.is_attached(FIRST_PARTITION).await, "{}", run.log());
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_hold_travels_with_its_table() {
    let scenario = Scenario::first_partition_due().await;
    scenario.ok(HOLD).await;
    for change in [
        "alter table inbox_2027_03_01 rename to evidence",
        "drop schema inboxd cascade",
        "alter table inbox rename to orders",
        "create schema shop; alter table orders set schema shop",
    ] {
        scenario.app.execute(change).await;
        scenario.live_days(3).await;
        assert!(scenario.is_attached("evidence").await, "{change}");
        assert_eq!(scenario.problems().await, [""; 0], "{change}");
    }
    let unmanage = ["unmanage", "--inbox=shop.orders"];
    let refused = scenario.inboxd(&unmanage).run().await;
    refused.fails(1, "evidence has a retention hold");
    let release = refused.stderr.split('`').nth(1).unwrap();
    assert!(scenario.shell(release, &[]).await.status.success());
    scenario.ok(&unmanage).await;
}

#[tokio::test]
async fn an_adopted_table_stays_while_any_of_its_days_is_held() {
    let scenario = Scenario::empty().await;
    let table =
        "create table inbox (message_id uuid primary key, topic text, processed_at timestamptz)";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    for day in ["2027-02-10", "2027-02-11"] {
        let text = scenario.ok(&["hold", day]).await.stdout;
        assert!(text.contains("that whole table is kept"), "{text}");
    }
    let too_old = scenario.inboxd(&["hold", "1999-01-01"]).run().await;
    too_old.fails(1, "place the hold on 2027-02-28");
    scenario.live_days(2).await;
    scenario.skip_days(20);
    for (day, is_kept) in [("2027-02-10", true), ("2027-02-11", false)] {
        scenario.ok(&["release", day]).await;
        scenario.live_days(3).await;
        assert_eq!(scenario.exists("inbox_adopted").await, is_kept);
    }
}

#[tokio::test]
async fn a_pause_is_refused_only_if_inserts_would_fail() {
    let pause = ["pause", "--for", "9d"];
    Scenario::inbox().await.ok(&pause).await;
    let by_id = Scenario::inbox_with(&["--partition-by=message_id"]).await;
    by_id
        .inboxd(&pause)
        .run()
        .await
        .fails(1, "choose a shorter pause");
}

#[tokio::test]
async fn a_pause_is_stored_at_once_and_only_the_command_waits_for_the_active_run() {
    let scenario = Scenario::inbox().await;
    let service = scenario.serve().await;
    let is_run_active = async || {
        let body = json!({ "until": "2027-03-01T18:00:00Z" });
        let response = service.request("PUT", "/v1/pause").json(&body).send().await;
        let paused: Value = response.unwrap().json().await.unwrap();
        paused["run_active"].as_bool().unwrap()
    };
    let waiting_command = async || {
        let pause = scenario.inboxd(PAUSE).start();
        eventually("the wait", async || pause.log().find("waiting for")).await;
        pause
    };
    let run_lock = "select pg_advisory_xact_lock(x'696e626f7864'::bigint)";
    let run = scenario.open_transaction(run_lock).await;

    let mut interrupted = waiting_command().await;
    interrupted.signal("INT");
    assert!(!interrupted.ended().await.success());
    scenario.wait_for("table inboxd.pause").await;

    let mut patient = waiting_command().await;
    assert!(is_run_active().await);
    assert!(patient.process.try_wait().unwrap().is_none());
    commit(run).await;
    assert!(patient.ended().await.success());
    eventually("no run", async || (!is_run_active().await).then_some(())).await;
}

/// The trigger on a partition, inboxd and the check before a removal must agree on its comment.
#[tokio::test]
async fn a_truncated_partition_keeps_its_hold_and_is_removed_without_one() {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    scenario.live_days(1).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.ok(&["hold", "2027-03-02"]).await;
    let held = "inbox_2027_03_02";
    let truncate = format!("truncate {FIRST_PARTITION}, {held}");
    scenario.admin.execute(&truncate).await;

    for _ in 0..3 {
        scenario.skip_days(1);
        scenario.inboxd(&["run"]).run().await;
    }
    assert!(!scenario.exists(FIRST_PARTITION).await);
    assert!(scenario.is_attached(held).await);
}

#[tokio::test]
async fn a_hold_does_not_erase_another_that_is_placed_on_the_same_table_at_the_same_time() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text)";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;

    let days = ["2027-02-10", "2027-02-11"];
    let gate = Gate::before_ddl(&scenario, "current_query() ~ '2027-02-10'").await;
    let first = gate.stop(scenario.inboxd(&["hold", days[0]])).await;
    let second = start_command(&scenario, scenario.inboxd(&["hold", days[1]])).await;
    gate.open().await;
    first.await.unwrap().success();
    second.await.unwrap().success();

    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    let holds = status["inboxes"][0]["holds"].as_object().unwrap();
    assert!(holds.keys().eq(days), "{holds:?}");
}
