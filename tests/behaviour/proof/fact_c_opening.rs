//! Fact C: every session knows about a partition before any session inserts into it.
//!
//! No test can stop a session while PostgreSQL loads its list of partitions. So the tests of the
//! wait check which days the default of `inbox_day` can return.

use super::AFTER_REPAIR;
use crate::support::{
    gate::{Gate, StoppedRun},
    scenario::{Scenario, attempt, commit, finish, insert},
};

/// An inbox whose next run creates and opens the partitions up to 6 March.
async fn with_partitions_due() -> Scenario {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.ok(&["policy", "--ahead=5"]).await;
    scenario
}

async fn run_opens_them(scenario: &Scenario) -> bool {
    scenario.run().await;
    let last_day = "select pg_get_function_sqlbody('inbox_day'::regproc) ~ '03-06'";
    scenario.app.value(last_day).await
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_is_not_opened_beside_a_writer_that_may_not_know_it() {
    let scenario = with_partitions_due().await;
    let writer = scenario.open_transaction(&insert(2)).await;
    assert!(!run_opens_them(&scenario).await);
    commit(writer).await;

    let version =
        "select xmin::text from pg_attribute where attrelid = 'inbox'::regclass and attnum = 4";
    let before: String = scenario.app.value(version).await;
    assert!(run_opens_them(&scenario).await);
    assert_ne!(
        scenario.app.value::<String>(version).await,
        before,
        "sessions read the inbox again"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_is_not_opened_beside_a_running_query_but_beside_an_idle_reader() {
    let scenario = with_partitions_due().await;
    let _idle = scenario.open_transaction("table inbox").await;
    let gate = Gate::new(&scenario).await;
    let query = gate
        .stop_statement(&scenario.app, "select gate() from inbox")
        .await;
    assert!(!run_opens_them(&scenario).await);

    gate.open().await;
    assert_eq!(query.await.unwrap(), Ok(1));
    assert!(run_opens_them(&scenario).await);
}

#[tokio::test]
async fn a_partition_that_trial_inserts_do_not_know_takes_no_row() {
    let scenario = Scenario::inbox().await;
    let insert = "create table own partition of inbox for values from ('2030-01-01') to (maxvalue);
                  insert into inbox values (gen_random_uuid(), '', null, '2030-01-01')";
    assert_eq!(attempt(&scenario.app, insert).await, Err("IX002".into()));
}

#[tokio::test]
async fn a_guard_that_has_lost_its_state_knows_all_partitions_as_soon_as_it_is_repaired() {
    let scenario = Scenario::inbox().await;
    let old = scenario.snapshot().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.skip_days(1);
    let lose_state = "comment on function inbox_guard() is null";
    scenario.app.execute(lose_state).await;

    let run = StoppedRun::before_ddl(&scenario, AFTER_REPAIR).await;
    assert_eq!(finish(old, &insert(2)).await, Err("40001".into()));
    run.finish().await;
}
