//! A reset lowers the latest-day sequence. No insert trusts it until a rebuild has raised it again.

use crate::support::{
    gate::{StoppedRun, start_statement},
    scenario::{Scenario, commit, insert, insert_on_day},
};

/// An inbox whose next run resets the guard, because message 2 is in a partition of the future.
async fn with_reset_due() -> Scenario {
    let scenario = Scenario::second_day().await;
    scenario.app.execute(&insert_on_day(2, 3)).await;
    scenario
}

#[tokio::test]
#[ignore = "slow"]
async fn a_duplicate_that_waits_for_its_key_throughout_a_reset_is_found() {
    let scenario = Scenario::inbox().await;
    let first = scenario.open_transaction(&insert_on_day(2, 3)).await;
    // It continues with the old guard, which takes the fast path if the sequence holds today.
    let duplicate = start_statement(&scenario.app, &insert(2)).await;
    scenario.run().await;
    commit(first).await;

    assert_eq!(duplicate.await.unwrap(), Ok(0));
}

#[tokio::test]
async fn a_row_of_a_future_day_is_found_while_the_sequence_is_lowered() {
    let scenario = with_reset_due().await;
    let is_lowered = "pg_sequence_last_value('inbox_latest') = current_date - date 'epoch'";
    let run = StoppedRun::before_ddl(&scenario, is_lowered).await;

    assert_eq!(scenario.deliver(2).await, Ok(0));
    run.finish().await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_row_whose_day_was_recorded_just_before_the_sequence_is_lowered_is_found() {
    let scenario = with_reset_due().await;
    let run = StoppedRun::before_ddl(&scenario, "current_query() ~ 'select setval'").await;
    let late = scenario.open_transaction(&insert_on_day(3, 5)).await;
    run.finish().await;
    commit(late).await;

    assert_eq!(scenario.deliver(3).await, Ok(0));
    assert_eq!(scenario.run().await.done("filter"), ["inbox"]);
}
