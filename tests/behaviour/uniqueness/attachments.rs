//! The rows of a table that somebody attaches may have bypassed the guard, whatever its day or its
//! level in the partition tree.

use serde_json::Value;

use crate::support::{
    eventually,
    gate::{StoppedRun, start_command},
    scenario::{FIRST_PARTITION, Scenario, attempt, commit, insert, message_id},
};

const TOMORROW: &str = "inbox_2027_03_03";
const ATTACH_TOMORROW: &str = "alter table inbox attach partition inbox_2027_03_03
    for values from ('2027-03-03Z') to ('2027-03-04Z')";

/// Detaches a partition, and inserts message 2 into it.
fn detach_and_load(partition: &str, day: &str) -> String {
    format!(
        "alter table inbox detach partition {partition};
         insert into {partition} values ('{}', 'test', null, '{day}')",
        message_id(2)
    )
}

#[tokio::test]
#[ignore = "slow"]
async fn rows_that_were_loaded_into_tomorrow_are_detected_whoever_attaches_it_again() {
    for is_attached_by_hand in [true, false] {
        let scenario = Scenario::second_day().await;
        let load = detach_and_load(TOMORROW, "2027-03-03");
        scenario.app.execute(&load).await;
        if is_attached_by_hand {
            scenario.app.execute(ATTACH_TOMORROW).await;
            assert_ne!(scenario.problems().await, [""; 0]);
        }

        scenario.run().await;
        assert_eq!(scenario.deliver(2).await, Ok(0));
        assert_eq!(scenario.problems().await, [""; 0]);
        scenario.live_days(2).await;
        assert_eq!(scenario.deliver(2).await, Ok(0), "by a later filter");
    }
}

#[tokio::test]
async fn rows_that_were_loaded_into_a_closed_partition_are_detected_after_a_run_has_attached_it() {
    let scenario = Scenario::second_day().await;
    let load = detach_and_load(FIRST_PARTITION, "2027-03-01");
    scenario.app.execute(&load).await;
    assert_eq!(scenario.run().await.done("attach"), [FIRST_PARTITION]);
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

/// Adds message 2 to the first partition while that is detached.
fn load_first_partition_by_hand() -> String {
    format!(
        "{}; alter table inbox attach partition {FIRST_PARTITION}
             for values from ('2027-03-01Z') to ('2027-03-02Z')",
        detach_and_load(FIRST_PARTITION, "2027-03-01")
    )
}

#[tokio::test]
async fn no_step_vouches_for_a_partition_that_was_attached_after_the_plan_was_made() {
    let record_empty_partition = format!(
        "grant select on inbox to pg_monitor;
         alter table inbox detach partition {TOMORROW}; {ATTACH_TOMORROW}"
    );
    // Each change makes a step due that writes the record of checked attachments.
    for change in [
        "drop table inbox_2027_03_09",
        &record_empty_partition,
        "revoke execute on function inbox_day from public",
    ] {
        let scenario = Scenario::second_day().await;
        scenario.app.execute(change).await;
        let run = StoppedRun::before_ddl(&scenario, "true").await;
        assert_eq!(scenario.deliver(2).await, Ok(1));
        scenario.app.execute(&load_first_partition_by_hand()).await;
        run.finish().await;
        let problems = scenario.problems().await;
        assert_eq!(
            problems,
            ["inbox: 1 message was accepted twice"],
            "{change}"
        );
    }
}

#[tokio::test]
async fn a_row_that_enters_an_empty_detached_partition_while_the_attach_waits_is_found() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init"]).await;
    scenario.live_days(1).await;
    // The test insert repeats this newer message. With message 2, it would reveal and cure the gap.
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(1).await;
    let detach = format!("alter table inbox detach partition {FIRST_PARTITION}");
    scenario.app.execute(&detach).await;

    let load = format!(
        "lock {FIRST_PARTITION} in share update exclusive mode;
         insert into {FIRST_PARTITION} values ('{}', 'test', null, '2027-03-01')",
        message_id(2)
    );
    let load = scenario.open_transaction(&load).await;
    let run = start_command(&scenario, scenario.inboxd(&["run"])).await;
    commit(load).await;
    run.await.unwrap();
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
async fn a_partition_that_comes_back_empty_causes_neither_an_alarm_nor_a_rebuild() {
    let scenario = Scenario::second_day().await;
    let reattach = format!("alter table inbox detach partition {TOMORROW}; {ATTACH_TOMORROW}");
    scenario.app.execute(&reattach).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(scenario.run().await.done("filter"), [""; 0]);

    scenario.skip_days(1);
    assert_eq!(scenario.deliver(2).await, Ok(1));
    assert_eq!(scenario.run().await.done("repair_guard"), [""; 0]);
    assert_eq!(scenario.events("exposure").await, [Value::Null; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn rows_that_are_attached_beneath_an_adopted_partitioned_table_are_detected_and_counted() {
    let scenario = Scenario::empty().await;
    let table = "
        create table inbox (message_id uuid, topic text, at date default current_date,
            unique (message_id, at)) partition by range (at);
        create table inbox_recent partition of inbox for values from ('2027-01-01') to (maxvalue)";
    scenario.app.execute(table).await;
    assert_eq!(scenario.deliver(3).await, Ok(1));
    let adopt = [
        "adopt",
        "--inbox=inbox",
        "--yes",
        "--watch=0s",
        "--retention=7d",
    ];
    scenario.ok(&adopt).await;
    scenario.live_days(3).await;

    let attach = format!(
        "create table archive (like inbox_recent including all);
         insert into archive (message_id, at, inbox_day)
         select id, '2026-06-01', inbox_day
         from inbox_recent, unnest(array['{}', '{}']::uuid[]) as id;
         alter table inbox_adopted attach partition archive
             for values from (minvalue) to ('2027-01-01')",
        message_id(1),
        message_id(2)
    );
    scenario.app.execute(&attach).await;
    assert_eq!(scenario.deliver(1).await, Ok(1), "before the run");

    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
    assert_eq!(
        scenario.problems().await,
        ["inbox: 1 message was accepted twice"]
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_is_processed_twice_while_the_run_waits_for_a_writer_is_reported() {
    let scenario = Scenario::second_day().await;
    scenario.ok(&["policy", "--ahead=2"]).await;
    scenario.skip_days(1);
    // The closing waits for this writer, which does not block a detach.
    let lock = format!("lock {TOMORROW} in row exclusive mode");
    let writer = scenario.open_transaction(&lock).await;

    let meanwhile = async {
        scenario.wait_for_closing().await;
        scenario.app.execute(&load_first_partition_by_hand()).await;
        assert_eq!(scenario.deliver(2).await, Ok(1));
        commit(writer).await;
    };
    tokio::join!(scenario.inboxd(&["run"]).run(), meanwhile);

    assert_eq!(
        scenario.problems().await,
        ["inbox: 1 message was accepted twice"]
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_is_processed_twice_by_a_transaction_that_outlasts_the_run_is_reported() {
    let scenario = Scenario::second_day().await;
    scenario.app.execute(&load_first_partition_by_hand()).await;
    let writer = scenario.open_transaction(&insert(2)).await;
    scenario.inboxd(&["run"]).run().await;
    commit(writer).await;

    scenario.inboxd(&["run"]).run().await;
    let problems = scenario.problems().await;
    assert_eq!(problems, ["inbox: 1 message was accepted twice"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_that_was_seen_unlogged_leaves_a_deduplication_gap_in_the_history() {
    let scenario = Scenario::second_day().await;
    let set = |persistence| format!("alter table {FIRST_PARTITION} set {persistence}");
    scenario.app.execute(&set("unlogged")).await;
    scenario.inboxd(&["run"]).run().await;

    scenario.server.crash();
    scenario.server.resume();
    eventually("the recovery", async || {
        attempt(&scenario.app, &set("logged")).await.ok()
    })
    .await;
    assert_eq!(scenario.deliver(1).await, Ok(1), "the crash has lost it");

    scenario.run().await;
    let gaps = scenario.events("exposure").await;
    assert!(
        matches!(&gaps[..], [gap] if gap.to_string().contains("was unlogged")),
        "{gaps:?}"
    );
}
