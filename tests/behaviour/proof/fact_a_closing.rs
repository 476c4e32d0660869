//! Fact A: no row enters a partition after the partition has been added to the filter.
//!
//! A run gives up on an open transaction after five seconds. These tests let it end before they
//! commit, so that a run which does not wait has built its filter by then.

use chrono::TimeDelta;
use sqlx::PgConnection;

use crate::support::{
    Clock, Server,
    gate::{Gate, StoppedRun},
    inboxd,
    scenario::{
        FIRST_PARTITION, Scenario, attempt_and_roll_back, attempt_on, commit, insert,
        insert_on_day, message_id,
    },
};

/// An inbox on its first day. Its next run creates no partition, and so waits only to close one.
async fn before_midnight() -> Scenario {
    let scenario = Scenario::on(Server::start(&[("max_prepared_transactions", "2")])).await;
    scenario.ok(&["init", "--ahead=2"]).await;
    scenario.ok(&["policy", "--ahead=1"]).await;
    scenario
}

/// Stops the next day's run between steps 2 and 3, and inserts message 1 into the day that it
/// closes. The transaction stays open.
async fn insert_after_first_wait(scenario: &Scenario) -> (StoppedRun, PgConnection) {
    scenario.skip_days(1);
    let refuses_yesterday = r#"current_query() ~ '"closed_before":"2027-03-02"'"#;
    let run = StoppedRun::before_ddl(scenario, refuses_yesterday).await;
    let late = scenario.open_transaction(&insert_on_day(1, -1)).await;
    (run, late)
}

async fn assert_next_run_closes(scenario: &Scenario) {
    assert_eq!(scenario.run().await.done("filter"), ["inbox"]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

/// Delivers message 1 again, and leaves its row where it is.
async fn deliver_and_roll_back(scenario: &Scenario) -> Result<u64, String> {
    // The first message of a day has to record that day, and so never takes the fast path.
    assert_eq!(scenario.deliver(2).await, Ok(1));
    attempt_and_roll_back(&scenario.app, &insert(1)).await
}

#[tokio::test]
#[ignore = "slow"]
async fn an_insert_that_has_begun_before_midnight_is_accepted_after_the_run() {
    let scenario = before_midnight().await;
    let gate = Gate::new(&scenario).await;
    let id = message_id(1);
    let slow = format!("insert into inbox (message_id, topic) select '{id}', '' from gate()");
    let slow = gate.stop_statement(&scenario.app, &slow).await;

    scenario.skip_days(1);
    scenario.run().await;
    gate.open().await;
    assert_eq!(slow.await.unwrap(), Ok(1));
    assert_next_run_closes(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_row_that_enters_yesterday_after_the_first_wait_is_found() {
    let scenario = before_midnight().await;
    let (run, late) = insert_after_first_wait(&scenario).await;
    run.finish().await;
    commit(late).await;

    assert_eq!(deliver_and_roll_back(&scenario).await, Ok(0));
    assert_next_run_closes(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_is_closed_only_after_prepared_transactions_have_ended() {
    let scenario = before_midnight().await;
    let id = message_id(1);
    let prepare =
        format!("begin; insert into inbox values ('{id}', ''); prepare transaction 'late'");
    scenario.app.execute(&prepare).await;
    scenario.skip_days(1);
    assert_eq!(scenario.run().await.done("filter"), [""; 0]);
    scenario.app.execute("commit prepared 'late'").await;
    assert_next_run_closes(&scenario).await;
}

/// After a restart, a prepared transaction no longer has the id that the first run has recorded.
#[tokio::test]
#[ignore = "slow"]
async fn a_row_of_a_transaction_that_stays_prepared_over_a_restart_is_found() {
    let scenario = before_midnight().await;
    let (run, mut late) = insert_after_first_wait(&scenario).await;
    run.finish().await;
    attempt_on(&mut late, "prepare transaction 'late'")
        .await
        .unwrap();
    scenario.server.stop();
    scenario.server.resume();
    scenario.run().await;
    scenario.app.execute("commit prepared 'late'").await;

    assert_eq!(deliver_and_roll_back(&scenario).await, Ok(0));
    assert_next_run_closes(&scenario).await;
}

/// Otherwise consumers whose transactions overlap would keep the partition open for ever.
#[tokio::test]
#[ignore = "slow"]
async fn a_later_run_waits_neither_for_newer_writers_nor_for_readers() {
    let scenario = before_midnight().await;
    let _reader = scenario.open_transaction("table inbox").await;
    let (run, late) = insert_after_first_wait(&scenario).await;
    run.finish().await;
    let _newer = scenario.open_transaction(&insert(2)).await;
    commit(late).await;

    // This run does not end at once, because it keeps the old filter for the newer writer.
    let _run = scenario.inboxd(&["run"]).start();
    scenario.admin.wait_for_table("inbox_filter_2").await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn a_slow_clock_at_the_closing_does_not_shorten_the_retention_period() {
    for (server_days, host_days) in [(1, 6), (6, 1)] {
        let scenario = Scenario::inbox_with(&["--retention=2d", "--removal-delay=0s"]).await;
        let start = scenario.server.clock.now();
        let host = Clock::create(&scenario.server.folder, "host");
        host.set(start + TimeDelta::days(host_days));
        scenario.skip_days(server_days);
        let run = inboxd(&scenario.app, &["run", "--json"]).clock(&host);
        assert_eq!(run.run().await.done("filter"), ["inbox"]);

        scenario.server.clock.set(start + TimeDelta::days(6));
        scenario.run().await;
        assert!(scenario.exists(FIRST_PARTITION).await, "{server_days}");
    }
}
