//! The proof holds throughout an undo, which moves each row as the guard would.

use super::{ADOPT, keyless_table, lock_key, store_in_month};
use crate::support::{
    gate::{Gate, start_statement},
    scenario::{Scenario, attempt, commit, insert, message_id},
};

const UNDO: [&str; 4] = ["adopt", "--inbox=inbox", "--undo", "--accept-moves"];

/// Stops an undo after it has moved a batch of rows, and before it commits.
async fn gate_after_batch(scenario: &Scenario) -> Gate {
    let gate = Gate::new(scenario).await;
    let trigger = "
        create function stop_undo() returns trigger language plpgsql
            as 'begin perform public.gate(); return null; end';
        create trigger stop_undo after insert on inbox for each row
            when (current_setting('inboxd.guarded', true) = 'undo') execute function stop_undo()";
    scenario.app.execute(trigger).await;
    gate
}

#[tokio::test]
async fn a_consumer_cannot_pass_as_an_undo_while_none_is_running() {
    let scenario = Scenario::second_day().await;
    let duplicate = format!("set inboxd.guarded = undo; {}", insert(1));
    assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
}

#[tokio::test]
async fn a_duplicate_is_found_both_while_the_undo_moves_its_row_and_before() {
    let scenario = Scenario::inbox().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.live_days(1).await;

    // The first batch has only message 1.
    let gate = gate_after_batch(&scenario).await;
    let undo = gate.stop(scenario.inboxd(&UNDO)).await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
    let duplicate = start_statement(&scenario.app, &insert(1)).await;
    gate.open().await;

    assert_eq!(duplicate.await.unwrap(), Ok(0));
    undo.await.unwrap().success();
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(2));
}

#[tokio::test]
async fn an_undo_repairs_a_disabled_guard_before_it_moves_a_row() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.live_days(1).await;
    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;

    // The first batch has only message 1.
    let gate = gate_after_batch(&scenario).await;
    let undo = gate.stop(scenario.inboxd(&UNDO)).await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
    gate.open().await;
    undo.await.unwrap().success();
}

/// A batch that waited for the key would block the duplicates of its other rows, and then fail.
#[tokio::test]
async fn an_undo_skips_a_row_whose_key_is_locked_and_moves_all_others() {
    // Message 3 has the same ctid as message 1.
    let scenario = keyless_table().await;
    store_in_month(&scenario, 1, &[1, 2]).await;
    store_in_month(&scenario, 2, &[3]).await;
    scenario.ok(&ADOPT).await;

    let key = lock_key(&scenario, 1).await;
    let mut undo = scenario.inboxd(&UNDO).start();
    let id = message_id(1);
    let is_only_one_left = format!("select from inbox_adopted having every(message_id = '{id}')");
    scenario.wait_for(&is_only_one_left).await;
    commit(key).await;

    assert!(undo.ended().await.success(), "{}", undo.log());
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(3));
}

#[tokio::test]
async fn an_undo_moves_a_row_whose_key_is_null_and_so_has_no_lock() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid unique, topic text)";
    scenario.app.execute(table).await;
    scenario.ok(&ADOPT).await;
    scenario.live_days(2).await;
    scenario
        .app
        .execute("insert into inbox default values")
        .await;

    scenario.ok(&UNDO).await;
    assert_eq!(attempt(&scenario.app, "table inbox").await, Ok(1));
}
