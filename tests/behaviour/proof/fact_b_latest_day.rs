//! Fact B: every transaction knows the latest day that has been used, whoever records it meanwhile.

use super::lock_key;
use crate::support::{
    filter::without_guard,
    gate::{Gate, start_command, start_statement},
    scenario::{Scenario, attempt, commit, finish, insert, insert_on_day},
};

/// The lock with which the guard and a maintenance run take turns at raising the sequence.
const LOCK_SEQUENCE: &str =
    "select pg_advisory_xact_lock(x'696e6279'::int, 'inbox_latest'::regclass::oid::int)";

/// Two values of the sequence.
const TOMORROW: &str = "current_date + 1 - date 'epoch'";
const BYPASSED: &str = "1000000";

/// Stops whoever is about to write this value to the sequence. No trigger fires between the read
/// and the write, so this wraps the server's own `setval`.
async fn gate_before_recording(scenario: &Scenario, value: &str) -> Gate {
    let gate = Gate::new(scenario).await;
    let wrap = format!(
        "alter function pg_catalog.setval(regclass, bigint) rename to set_sequence;
         create function pg_catalog.setval(regclass, bigint) returns bigint language sql as $$
             select public.gate() where $2 = {value};
             select set_sequence($1, $2)
         $$"
    );
    scenario.admin.execute(&wrap).await;
    gate
}

/// Panics unless a session waits for [`LOCK_SEQUENCE`]. One that had ended, or that waited for
/// another lock, would not have reached the race.
async fn assert_waits_for_sequence(scenario: &Scenario) {
    let waiting = "select count(*) from pg_locks
        where not granted and classid = x'696e6279'::int and objid = 'inbox_latest'::regclass";
    assert_eq!(scenario.admin.value::<i64>(waiting).await, 1);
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
    assert_waits_for_sequence(&scenario).await;
    assert_eq!(finish(later, &insert_on_day(3, 2)).await.err(), None);
    assert_eq!(earlier.await.unwrap(), Ok(1));

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn an_insert_that_is_recording_its_day_does_not_hide_a_later_one() {
    let scenario = Scenario::inbox().await;
    let gate = gate_before_recording(&scenario, TOMORROW).await;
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
async fn an_insert_that_is_recording_its_day_does_not_hide_a_bulk_load() {
    let scenario = Scenario::second_day().await;
    let gate = gate_before_recording(&scenario, TOMORROW).await;
    let recording = gate
        .stop_statement(&scenario.app, &insert_on_day(2, 1))
        .await;
    let load = format!(
        "set session_replication_role = replica; {}",
        insert_on_day(3, -1)
    );
    let load = start_statement(&scenario.admin, &load).await;
    gate.open().await;
    assert_eq!(recording.await.unwrap(), Ok(1));
    assert_eq!(load.await.unwrap(), Ok(1));

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn the_first_inserts_of_a_new_inbox_record_their_days() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init"]).await;
    scenario.app.execute(&insert_on_day(1, 1)).await;
    // The run sets an unused sequence to the latest day that it can see.
    scenario.ok(&["policy", "--ahead=8"]).await;
    let gate = Gate::before_ddl(&scenario, "current_query() ~ 'raise_latest_day'").await;
    let run = gate.stop(scenario.inboxd(&["run"])).await;
    let unseen = scenario.open_transaction(&insert_on_day(2, 2)).await;
    gate.open().await;
    let is_open = "select where pg_get_function_sqlbody('inbox_day'::regproc) ~ '03-09'";
    scenario.wait_for(is_open).await;
    commit(unseen).await;
    run.await.unwrap();

    assert_eq!(scenario.deliver(2).await, Ok(0));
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
    assert_waits_for_sequence(&scenario).await;
    assert_eq!(finish(later, &insert_on_day(3, 2)).await.err(), None);
    run.await.unwrap();

    assert_eq!(scenario.deliver(3).await, Ok(0));
}

#[tokio::test]
async fn a_run_that_is_recording_a_day_does_not_hide_a_later_one() {
    let scenario = with_unrecorded_row_of_tomorrow().await;
    let gate = gate_before_recording(&scenario, TOMORROW).await;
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

#[tokio::test]
async fn an_insert_that_has_waited_for_the_first_row_of_a_bulk_load_does_not_wait_for_its_end() {
    let scenario = Scenario::inbox().await;
    let gate = gate_before_recording(&scenario, BYPASSED).await;
    // This open transaction makes the load wait at its second row.
    let blocker = lock_key(&scenario, 4).await;
    let load = format!(
        "set session_replication_role = replica; {}; {}",
        insert_on_day(2, 2),
        insert(4)
    );
    let load = gate.stop_statement(&scenario.admin, &load).await;
    let first_of_its_day = format!("set lock_timeout = '10s'; {}", insert_on_day(3, 1));
    let first_of_its_day = start_statement(&scenario.app, &first_of_its_day).await;
    gate.open().await;

    assert_eq!(first_of_its_day.await.unwrap(), Ok(1));
    commit(blocker).await;
    assert_eq!(load.await.unwrap(), Ok(2));
}
