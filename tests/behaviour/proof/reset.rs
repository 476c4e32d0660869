//! A reset lowers the latest-day sequence. No insert trusts it until a rebuild has raised it again.

use sqlx::PgConnection;

use super::{ADOPT, keyless_table, store_in_month};
use crate::support::{
    filter::FAIL_BUILDS,
    gate::{Gate, StoppedRun, start_statement},
    scenario::{Scenario, attempt, attempt_on, commit, insert, insert_on_day, message_id},
};

/// An inbox whose next run resets the guard, because message 2 is in a partition of the future.
async fn with_reset_due() -> Scenario {
    let scenario = Scenario::second_day().await;
    scenario.app.execute(&insert_on_day(2, 3)).await;
    scenario
}

/// Stops a reset before it lowers the sequence. That statement is no DDL, so this wraps the
/// server's function that reads the sequence.
async fn gate_before_lowering(scenario: &Scenario) -> Gate {
    let gate = Gate::new(scenario).await;
    let wrap = "
        alter function pg_catalog.pg_sequence_last_value rename to read_sequence;
        create function pg_catalog.pg_sequence_last_value(regclass) returns bigint
        language sql as $$
            select public.gate() where current_query() ~ 'select setval';
            select read_sequence($1)
        $$";
    scenario.admin.execute(wrap).await;
    gate
}

/// Loads a message into today's partition, past the guard.
fn load(number: u32) -> String {
    format!(
        "set session_replication_role = replica;
         copy inbox (message_id, topic) from program 'echo {},loaded' csv",
        message_id(number)
    )
}

/// A transaction of a superuser that has run these statements.
async fn begin(scenario: &Scenario, statements: &str) -> PgConnection {
    let mut session = scenario.admin.connect().await;
    let begin = format!("begin; {statements}");
    attempt_on(&mut session, &begin).await.unwrap();
    session
}

/// Loads a duplicate of message 1 twice, and commits only the second load. That one finds the
/// special value in the sequence, and so leaves no mark of its own.
async fn load_duplicate_without_mark(scenario: &Scenario) {
    for end in ["rollback", "commit"] {
        let mut session = begin(scenario, &load(1)).await;
        attempt_on(&mut session, end).await.unwrap();
    }
}

const DOUBLED: &str = "inbox: 1 message was accepted twice";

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
    let gate = gate_before_lowering(&scenario).await;
    let run = gate.stop(scenario.inboxd(&["run"])).await;
    let late = scenario.open_transaction(&insert_on_day(3, 5)).await;
    gate.open().await;
    run.await.unwrap();
    commit(late).await;

    assert_eq!(scenario.deliver(3).await, Ok(0));
    assert_eq!(scenario.run().await.done("filter"), ["inbox"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_reset_waits_for_a_load_into_a_partition_of_an_adopted_table() {
    let scenario = keyless_table().await;
    store_in_month(&scenario, 1, &[1]).await;
    scenario.ok(&ADOPT).await;
    attempt(&scenario.admin, &load(2)).await.unwrap();

    let into_partition = format!(
        "set session_replication_role = replica;
         copy february from program 'echo {},loaded,2,2027-02-28' csv",
        message_id(3)
    );
    let open_load = begin(&scenario, &into_partition).await;
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    commit(open_load).await;

    assert_eq!(scenario.deliver(3).await, Ok(0));
    assert!(run.failures().concat().contains("Session "), "{run:?}");
    scenario.run().await;
    assert_eq!(scenario.deliver(3).await, Ok(0));
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_load_that_is_repeated_after_a_rollback_is_counted_although_there_is_no_filter() {
    let scenario = Scenario::second_day().await;
    let discard_filter = format!("comment on table inbox_filter_2 is null; {FAIL_BUILDS}");
    scenario.admin.execute(&discard_filter).await;
    scenario.inboxd(&["run"]).run().await;
    scenario.admin.execute("drop event trigger fail").await;

    load_duplicate_without_mark(&scenario).await;
    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.problems().await, [DOUBLED]);
}

#[tokio::test]
async fn a_load_that_arrives_just_before_the_sequence_is_lowered_is_counted() {
    let scenario = with_reset_due().await;
    let gate = gate_before_lowering(&scenario).await;
    let run = gate.stop(scenario.inboxd(&["run"])).await;
    load_duplicate_without_mark(&scenario).await;
    gate.open().await;
    run.await.unwrap();

    assert_eq!(scenario.problems().await, [DOUBLED]);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_open_load_is_found_although_the_last_commit_of_a_reset_has_failed() {
    let scenario = Scenario::second_day().await;
    attempt(&scenario.admin, &load(2)).await.unwrap();
    // The reset replaces the guard once it has recorded whom it waits for.
    let gate = Gate::new(&scenario).await;
    let fail_at_commit = r#"
        create table doomed ();
        grant insert on doomed to public;
        create function refuse() returns trigger language plpgsql
            as 'begin raise disk_full; end';
        create constraint trigger refuse after insert on doomed initially deferred
            for each row execute function refuse();
        create function doom() returns event_trigger language plpgsql as $$ begin
            if obj_description('inboxd_partitions.inbox_guard'::regproc) ~ '"filter":null'
               and obj_description('inboxd_partitions.inbox_guard'::regproc) ~ 'transactions":\['
               and current_query() ~ 'create or replace function'
            then
                perform public.gate();
                insert into public.doomed default values;
            end if;
        end $$;
        create event trigger doom on ddl_command_start execute function doom()"#;
    scenario.admin.execute(fail_at_commit).await;

    let run = gate.stop(scenario.inboxd(&["run", "--json"])).await;
    let into_yesterday = format!(
        "set session_replication_role = replica; {}",
        insert_on_day(3, -1)
    );
    let open_load = begin(&scenario, &into_yesterday).await;
    gate.open().await;
    let run = run.await.unwrap();
    assert!(run.failures().concat().contains("disk_full"), "{run:?}");
    scenario.admin.execute("drop event trigger doom").await;

    scenario.inboxd(&["run"]).run().await;
    commit(open_load).await;
    assert_eq!(scenario.deliver(3).await, Ok(0));
}
