//! A step that reads whole partitions cancels itself for a migration, because inserts would queue
//! behind that migration for as long as the step takes.

use crate::support::{
    gate::Gate,
    scenario::{Scenario, attempt},
};

const BUILDS_FILTER: &str = "tg_tag = 'CREATE INDEX' and current_query() ~ 'fingerprints'";

/// The gate stands for a long scan. It stops the command while that holds its locks.
async fn assert_migration_passes(scenario: &Scenario, gate: Gate, command: &str) {
    let command = gate.stop(scenario.inboxd(&[command])).await;
    let migration = "set lock_timeout = '25s'; alter table inbox add note text";
    assert_eq!(attempt(&scenario.app, migration).await, Ok(0));
    gate.open().await;
    command.await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn the_build_of_a_filter_cancels_itself_for_a_migration() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(1);
    let gate = Gate::before_ddl(&scenario, BUILDS_FILTER).await;
    assert_migration_passes(&scenario, gate, "run").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_trial_build_of_a_repair_cancels_itself_for_a_migration() {
    let scenario = Scenario::second_day().await;
    let limit = "alter role app set temp_file_limit = 0";
    scenario.admin.execute(limit).await;
    let gate = Gate::before_ddl(&scenario, BUILDS_FILTER).await;
    assert_migration_passes(&scenario, gate, "repair").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_build_of_a_unique_index_cancels_itself_for_a_migration() {
    let scenario = Scenario::inbox().await;
    let damage = "alter table inbox_2027_03_01 drop constraint inbox_2027_03_01_pkey";
    scenario.app.execute(damage).await;
    // The build has no lock at its start, so the condition takes one.
    let builds_index = "tg_tag = 'CREATE INDEX' and exists (table inbox)";
    let gate = Gate::before_ddl(&scenario, builds_index).await;
    assert_migration_passes(&scenario, gate, "run").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn the_count_of_doubled_messages_cancels_itself_for_a_migration() {
    let scenario = Scenario::inbox().await;
    let gate = Gate::new(&scenario).await;
    // A query fires no trigger, so this overloads the function that formats the count.
    let setup = "alter table inbox disable trigger inboxd_guard;
        create function pg_catalog.to_json(bigint) returns json language sql as $$
            select public.gate() where current_query() ~ 'as doubled';
            select $1::text::json
        $$";
    scenario.admin.execute(setup).await;
    assert_migration_passes(&scenario, gate, "run").await;
}
