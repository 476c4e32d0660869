//! A run never queues for an exclusive lock on a table that a dump has locked.
//!
//! The leader of a parallel dump locks its tables, and each worker locks one again with `nowait`.
//! That fails, and aborts the dump, if another session has queued in between.

use crate::support::{
    Output,
    scenario::{FIRST_PARTITION, Scenario, UUIDV7, commit},
};

/// A run beside a dump of the tables whose names match a pattern. Panics if a worker gets no lock.
/// No worker locks a partition that the run creates, whose lock lasts until just after its commit.
async fn run_during_dump(scenario: &Scenario, application: &str, tables: &str) -> Output {
    let names = format!(
        "select string_agg('only ' || oid::regclass::text, ', ') from pg_class
         where relname ~ '{tables}' and relkind in ('r', 'p')"
    );
    let names: String = scenario.app.value(&names).await;
    let lock = format!("lock {names} in access share mode");
    let leader = format!("set application_name = {application}; {lock}");
    let leader = scenario.open_transaction(&leader).await;
    let run = scenario.try_run_beside(&format!("{lock} nowait")).await;
    commit(leader).await;
    run
}

#[tokio::test]
#[ignore = "slow"]
async fn no_detach_begins_during_a_dump() {
    for (application, tables) in [
        ("pg_dump", "^inbox"),
        // These dumps have only begun to lock their tables.
        ("pg_dump", "^inbox$"),
        ("pg_dump", "^inbox(_filter)?$"),
        ("other", "_filter_|03_01$"),
    ] {
        let scenario = Scenario::first_partition_due().await;
        let run = run_during_dump(&scenario, application, tables).await;
        assert!(scenario.is_attached(FIRST_PARTITION).await, "{tables}");
        assert_eq!(run.success().done("filter"), ["inbox"]);
        assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removal_that_has_begun_continues_after_a_dump() {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    scenario.ok(&["policy", "--on-expiry=keep"]).await;
    scenario.live_days(1).await;
    scenario.skip_days(1);
    let reader = scenario
        .open_transaction("lock only inbox in access share mode")
        .await;
    scenario.run().await;
    commit(reader).await;
    assert!(!scenario.is_attached(FIRST_PARTITION).await);

    let run = run_during_dump(&scenario, "pg_dump", "03_01$").await;
    assert_eq!(run.done("finalize"), [""; 0]);

    let finalize = format!("alter table inbox detach partition {FIRST_PARTITION} finalize");
    scenario.app.execute(&finalize).await;
    let run = run_during_dump(&scenario, "pg_dump", "03_01$").await;
    assert_eq!(run.done("keep"), [""; 0]);
    assert_eq!(scenario.run().await.done("keep"), [FIRST_PARTITION]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_repair_is_postponed_until_a_dump_has_ended() {
    let scenario = Scenario::second_day().await;
    for damage in [
        "alter table inbox alter inbox_day set default current_date",
        "alter table inbox_2027_03_01 enable row level security",
        "alter table inbox_2027_03_01 drop constraint inbox_2027_03_01_pkey",
        "alter table inbox detach partition inbox_2027_03_01",
    ] {
        scenario.app.execute(damage).await;
        let run = run_during_dump(&scenario, "pg_dump", "^inbox").await;
        assert_eq!(run.failures().len(), 1, "{damage}: {run:?}");
        assert_eq!(scenario.run().await.failures(), [""; 0], "{damage}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn no_partition_is_attached_while_a_dump_has_locked_the_default_partition() {
    let scenario = Scenario::inbox_with(&[UUIDV7]).await;
    let default = "create table backlog partition of inbox default";
    scenario.app.execute(default).await;
    scenario.skip_days(1);

    let run = run_during_dump(&scenario, "pg_dump", "^inbox|backlog").await;
    assert_eq!(run.done("create"), [""; 0]);
    assert_eq!(scenario.run().await.done("create").len(), 1);
}
