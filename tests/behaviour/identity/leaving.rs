//! `unmanage` and the undo name the problems that they stop reporting, and the next adoption names
//! the saved rows that they have left.

use super::*;
use crate::support::scenario::{FIRST_DAY, insert};

const UNMANAGE: &[&str] = &["unmanage", "--inbox=inbox"];
const UNDO: &[&str] = &["adopt", "--inbox=inbox", "--undo"];

/// Asserts that a command and its event in the history name exactly these problems.
async fn assert_names(scenario: &Scenario, command: &[&str], problems: &[&str]) {
    let output = scenario.ok(command).await.stdout;
    let event = scenario.events("command").await.pop().unwrap();
    for text in [output, event["description"].to_string()] {
        let named = text.matches("stops reporting").count();
        assert_eq!(named, problems.len(), "{text}");
        assert!(problems.iter().all(|it| text.contains(it)), "{text}");
    }
}

#[tokio::test]
async fn unmanage_names_a_detached_partition_a_disabled_guard_and_doubled_messages() {
    let scenario = Scenario::second_day().await;
    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.run().await;
    let damage = format!("{disable}; alter table inbox detach partition {FIRST_PARTITION}");
    scenario.app.execute(&damage).await;

    let problems = [
        "missing or disabled. That has now been repaired",
        "the partition for Mon 1 Mar is detached",
        "1 message was accepted twice",
    ];
    assert_names(&scenario, UNMANAGE, &problems).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_and_its_dry_run_name_a_lost_partition() {
    let scenario = Scenario::second_day().await;
    let drop = format!("drop table {FIRST_PARTITION}");
    scenario.app.execute(&drop).await;

    let loss = "the messages of Mon 1 Mar are gone";
    let dry_run = scenario.ok(&[UNDO, &["--dry-run"]].concat()).await.stdout;
    assert!(dry_run.contains(loss), "{dry_run}");
    assert_names(&scenario, UNDO, &[loss]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_healthy_inbox_leaves_no_problem() {
    for command in [UNMANAGE, UNDO] {
        assert_names(&Scenario::second_day().await, command, &[]).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_inbox_names_the_saved_rows_that_it_does_not_take_over() {
    let saved = "left its saved rows in inboxd_partitions.inbox_held_20270301";
    let scenario = Scenario::second_day().await;
    scenario.ok(&["hold", FIRST_DAY]).await;
    scenario.app.execute(&insert(1)).await;
    scenario.ok(&["release", FIRST_DAY]).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes"];

    // These belong to the inbox for as long as it has their partition.
    scenario.app.execute("create schema shop").await;
    let neighbour = scenario.ok(&["init", "--inbox=shop.inbox"]).await.stderr;
    scenario.ok(UNMANAGE).await;
    for text in [neighbour, scenario.ok(&adopt).await.stderr] {
        assert!(!text.contains("saved rows"), "{text}");
    }

    scenario.ok(UNDO).await;
    let dry_run = ["adopt", "--inbox=inbox", "--dry-run"];
    let dry_run = scenario.ok(&dry_run).await.stdout;
    let adoption = scenario.ok(&adopt).await.stderr;
    scenario.app.execute("drop table inbox").await;
    let init = scenario.inboxd(&["init", "--inbox=inbox"]).run().await;
    for text in [dry_run, adoption, init.stderr] {
        assert!(text.contains(saved), "{text}");
    }
}
