//! The filter never misses a key, whatever happens between the plan of a run and its build. Inserts
//! never lose the filter that they are about to read.

use super::{AFTER_REPAIR, HIDE_ROWS, lock_key};
use crate::support::{
    gate::{StoppedRun, start_statement},
    scenario::{FIRST_PARTITION, Scenario, commit, insert, insert_on_day},
};

/// Stops the next day's run after it has made its plan, and before it closes yesterday.
async fn stop_before_closing(scenario: &Scenario) -> StoppedRun {
    scenario.skip_days(1);
    let moves_default = r#"current_query() ~ format('"first_open":"%s"', current_date)"#;
    StoppedRun::before_ddl(scenario, moves_default).await
}

/// An inbox whose filter has message 1. After a run, the test insert repeats a message of the
/// newest past partition. With message 1, it would notice a broken filter and make the guard
/// search, which would hide the harm. That partition therefore gets message 2.
async fn with_message_in_filter() -> Scenario {
    let scenario = Scenario::second_day().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario
}

#[tokio::test]
async fn rows_that_a_policy_hides_from_the_build_are_still_found() {
    let scenario = Scenario::inbox().await;
    let run = stop_before_closing(&scenario).await;
    scenario.app.execute(HIDE_ROWS).await;
    run.finish().await;
    let show_rows = "alter table inbox no force row level security";
    scenario.app.execute(show_rows).await;

    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_filter_that_is_damaged_during_the_run_is_not_copied() {
    let scenario = with_message_in_filter().await;
    let run = stop_before_closing(&scenario).await;
    let damage = "update inbox_filter_2
        set fingerprints = overlay(fingerprints placing 'none' from 1)
        where length(fingerprints) >= 4";
    scenario.app.execute(damage).await;
    run.finish().await;

    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_filter_is_not_used_after_the_type_of_the_key_has_changed_during_the_run() {
    let scenario = with_message_in_filter().await;
    let run = stop_before_closing(&scenario).await;
    let trigger = "select pg_get_triggerdef(min(oid)) from pg_trigger
                   where tgname = 'inboxd_key' and tgparentid = 0";
    let trigger: String = scenario.app.value(trigger).await;
    let change = format!(
        "drop trigger inboxd_key on inbox; alter table inbox alter message_id type text;
         {trigger}; alter table inbox enable always trigger inboxd_key"
    );
    scenario.app.execute(&change).await;
    run.finish().await;

    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn the_keys_of_a_detached_partition_stay_in_the_filter_for_as_long_as_it_exists() {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    let keeps_from_drop = format!("create view report as table {FIRST_PARTITION}");
    scenario.app.execute(&keeps_from_drop).await;
    scenario.live_days(4).await;

    let attach = format!(
        "alter table inbox attach partition {FIRST_PARTITION}
         for values from ('2027-03-01') to ('2027-03-02')"
    );
    scenario.app.execute(&attach).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn the_keys_of_a_default_partition_stay_in_the_filter_when_the_oldest_partition_is_gone() {
    let scenario = Scenario::second_day().await;
    let load = format!(
        "create table rest partition of inbox default;
         set local session_replication_role = replica; {}",
        insert_on_day(2, -10)
    );
    scenario.admin.execute(&load).await;
    scenario
        .admin
        .execute("alter table rest owner to app")
        .await;
    scenario.inboxd(&["run"]).run().await;
    let drop = format!("drop table {FIRST_PARTITION}");
    scenario.app.execute(&drop).await;
    scenario.skip_days(1);
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    assert_eq!(run.done("filter"), ["inbox"]);

    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn an_insert_that_waits_for_its_key_can_still_read_the_previous_filter() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(1);
    let run = StoppedRun::before_ddl(&scenario, "current_query() ~ 'fingerprints bytea'").await;
    // A first delivery would lock the filter too, and so keep it from being dropped.
    let key = lock_key(&scenario, 1).await;
    let duplicate = start_statement(&scenario.app, &insert(1)).await;
    assert_eq!(run.finish().await.done("filter"), ["inbox"]);
    commit(key).await;

    assert_eq!(duplicate.await.unwrap(), Ok(0));
    assert_eq!(scenario.run().await.done("remove_filter"), ["inbox"]);
}

#[tokio::test]
async fn a_new_filter_is_not_dropped_in_place_of_an_old_one_with_the_same_name() {
    let scenario = Scenario::inbox().await;
    // After this repair, the run plans to build a filter and to drop the first one.
    let damage = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(damage).await;
    let run = StoppedRun::before_ddl(&scenario, AFTER_REPAIR).await;
    scenario.app.execute("drop table inbox_filter_1").await;
    // If the run dropped the filter in use, inserts would fail until a second repair.
    assert_eq!(run.finish().await.done("repair_guard"), ["inbox"]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}
