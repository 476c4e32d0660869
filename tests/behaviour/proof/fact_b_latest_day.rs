//! Fact B: every transaction knows the latest day that has been used, whoever records it meanwhile.

use crate::support::{
    filter::without_guard,
    gate::{Gate, start_command, start_statement},
    scenario::{Scenario, attempt, finish, insert, insert_on_day},
};

/// The lock with which the guard and a maintenance run take turns at raising the sequence.
const LOCK_SEQUENCE: &str =
    "select pg_advisory_xact_lock(x'696e6279'::int, 'inbox_latest'::regclass::oid::int)";

/// Stops whoever has read the sequence, and is about to write tomorrow to it. No trigger fires
/// between the two, so this wraps the server's own `setval`.
async fn gate_before_recording_tomorrow(scenario: &Scenario) -> Gate {
    let gate = Gate::new(scenario).await;
    let wrap = "
        alter function pg_catalog.setval(regclass, bigint) rename to set_sequence;
        create function pg_catalog.setval(regclass, bigint) returns bigint language sql as $$
            select public.gate() where $2 = current_date + 1 - date 'epoch';
            select set_sequence($1, $2)
        $$";
    scenario.admin.execute(wrap).await;
    gate
}

/// An inbox whose next run raises the sequence to tomorrow, when it opens a new partition.
async fn with_unrecorded_row_of_tomorrow() -> Scenario {
    let scenario = Scenario::inbox().await;
    let row = without_guard(&insert_on_day(2, 1));
    scenario.admin.execute(&row).await;
    scenario.ok(&["policy", "--ahead=8"]).await;
    scenario
}

#[tokio::test]
async fn a_message_is_found_in_a_later_partition_into_which_a_wrong_clock_put_it() {
    let scenario = Scenario::second_day().await;
    scenario.skip_days(3);
    assert_eq!(scenario.deliver(3).await, Ok(1));
    scenario.skip_days(-3);
    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn an_insert_that_has_waited_to_record_its_day_does_not_hide_a_later_one() {
    let scenario = Scenario::inbox().await;
    let later = scenario.open_transaction(LOCK_SEQUENCE).await;
    let earlier = start_statement(&scenario.app, &insert_on_day(2, 1)).await;
    assert_eq!(finish(later, &insert_on_day(3, 2)).await.err(), None);
    assert_eq!(earlier.await.unwrap(), Ok(1));

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn an_insert_that_is_recording_its_day_does_not_hide_a_later_one() {
    let scenario = Scenario::inbox().await;
    let gate = gate_before_recording_tomorrow(&scenario).await;
    let earlier = gate
        .stop_statement(&scenario.app, &insert_on_day(2, 1))
        .await;
    let later = start_statement(&scenario.app, &insert_on_day(3, 2)).await;
    gate.open().await;
    assert_eq!(earlier.await.unwrap(), Ok(1));
    assert_eq!(later.await.unwrap(), Ok(1));

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn a_run_that_opens_a_partition_records_the_day_of_a_row_that_has_bypassed_the_guard() {
    let scenario = with_unrecorded_row_of_tomorrow().await;
    scenario.run().await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
}

#[tokio::test]
async fn a_run_that_has_waited_to_record_a_day_does_not_hide_a_later_one() {
    let scenario = with_unrecorded_row_of_tomorrow().await;
    let later = scenario.open_transaction(LOCK_SEQUENCE).await;
    let run = start_command(&scenario, scenario.inboxd(&["run"])).await;
    assert_eq!(finish(later, &insert_on_day(3, 2)).await.err(), None);
    run.await.unwrap();

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn a_run_that_is_recording_a_day_does_not_hide_a_later_one() {
    let scenario = with_unrecorded_row_of_tomorrow().await;
    let gate = gate_before_recording_tomorrow(&scenario).await;
    let run = gate.stop(scenario.inboxd(&["run"])).await;
    let later = start_statement(&scenario.app, &insert_on_day(3, 2)).await;
    gate.open().await;
    assert_eq!(later.await.unwrap(), Ok(1));
    run.await.unwrap();

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn a_transaction_that_has_recorded_its_day_does_not_block_the_next_day() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(1);
    let _first_of_its_day = scenario.open_transaction(&insert(2)).await;
    scenario.skip_days(1);
    let next = format!("set lock_timeout = '1s'; {}", insert(3));
    assert_eq!(attempt(&scenario.app, &next).await, Ok(1));
}
