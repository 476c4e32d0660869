//! A second delivery waits for the first, finds the stored row, and moves it to its own partition.

use super::{ADOPT, HIDE_ROWS, keyless_table, store_in_month};
use crate::support::{
    gate::start_statement,
    scenario::{Scenario, attempt, attempt_and_roll_back, commit, insert, insert_on_day},
};

/// The guard moves the stored row with another statement for a role that may not read it.
const CREATE_WRITER: &str = "create role writer login; grant insert on inbox to writer";

async fn assert_is_duplicate_for_every_role(scenario: &Scenario, number: u32, case: &str) {
    for role in ["app", "writer"] {
        let result = attempt_and_roll_back(&scenario.admin.as_role(role), &insert(number)).await;
        assert_eq!(result, Ok(0), "{case}, as {role}");
    }
}

#[tokio::test]
async fn a_duplicate_after_midnight_waits_for_a_first_delivery_from_before_midnight() {
    let scenario = Scenario::inbox().await;
    let first = scenario.open_transaction(&insert(2)).await;
    scenario.skip_days(1);
    let second = start_statement(&scenario.app, &insert(2)).await;
    commit(first).await;
    assert_eq!(second.await.unwrap(), Ok(0));
}

#[tokio::test]
async fn a_policy_that_hides_the_stored_row_from_the_guard_makes_the_duplicate_fail() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(1);
    scenario.app.execute(HIDE_ROWS).await;
    assert_eq!(scenario.deliver(1).await, Err("42501".into()));
}

#[tokio::test]
async fn a_duplicate_is_found_although_a_worker_updates_the_stored_row_meanwhile() {
    let scenario = keyless_table().await;
    store_in_month(&scenario, 1, &[1]).await;
    scenario.ok(&ADOPT).await;

    // The update gives the row another ctid than the search has found.
    let update = "update inbox set topic = 'done'";
    let worker = scenario.open_transaction(update).await;
    let duplicate = start_statement(&scenario.app, &insert(1)).await;
    commit(worker).await;
    assert_eq!(duplicate.await.unwrap(), Ok(0));
}

#[tokio::test]
async fn a_duplicate_fails_if_every_attempt_to_move_the_stored_row_misses_it() {
    let scenario = Scenario::second_day().await;
    let skip_updates = "
        create function skip() returns trigger language plpgsql as 'begin return null; end';
        create trigger skip before update on inbox for each row execute function skip()";
    scenario.app.execute(skip_updates).await;
    assert_eq!(scenario.deliver(1).await, Err("40001".into()));
}

#[tokio::test]
async fn a_key_that_an_adopted_table_has_twice_is_an_ordinary_duplicate_for_every_role() {
    // Message 1 has the same ctid in two partitions, and message 2 is twice in one partition.
    let scenario = keyless_table().await;
    store_in_month(&scenario, 1, &[1, 2, 2]).await;
    store_in_month(&scenario, 2, &[1]).await;
    scenario.ok(&ADOPT).await;
    scenario.admin.execute(CREATE_WRITER).await;

    for number in [1, 2] {
        assert_is_duplicate_for_every_role(&scenario, number, &format!("message {number}")).await;
    }
}

#[tokio::test]
async fn a_key_that_a_bulk_load_has_doubled_is_an_ordinary_duplicate_on_each_later_day() {
    let scenario = Scenario::inbox().await;
    scenario.admin.execute(CREATE_WRITER).await;
    let load = format!(
        "set local session_replication_role = replica; {}",
        insert_on_day(1, 1)
    );
    assert_eq!(attempt(&scenario.admin, &load).await, Ok(1));

    for day in 1..=4 {
        assert_is_duplicate_for_every_role(&scenario, 1, &format!("day {day}")).await;
        scenario.live_days(1).await;
    }
}
