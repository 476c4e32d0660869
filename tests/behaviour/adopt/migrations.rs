//! A migration that commits during an adoption or an undo either takes effect, or stops the
//! command.

use super::{
    undo::{UNDO, interrupt_undo},
    *,
};
use crate::support::{
    Output, eventually,
    gate::{Gate, start_command, start_statement},
    scenario::{commit, finish, message_id},
};

/// The lock timeout lets a test commit a migration during the first attempt.
const ADOPT: [&str; 4] = ["adopt", "--inbox=inbox", "--yes", "--lock-timeout=30s"];

/// Keeps the last step waiting for its first lock, as a vacuum or an index build would.
const HOLD_FIRST_LOCK: &str = "lock inbox in share update exclusive mode";

/// A table that `orders` may use, and whose adoption lacks only the last step.
async fn before_last_step() -> Scenario {
    let scenario = table_with_a_message().await;
    scenario.admin.execute("create role orders login").await;
    let grant = "grant select, insert on inbox to orders";
    scenario.app.execute(grant).await;
    begin_adoption(&scenario).await;
    let validate = "alter table inbox validate constraint inboxd_adopt";
    scenario.app.execute(validate).await;
    scenario
}

/// Runs a command, and commits a migration while that command waits for the lock which
/// `first_statement` has taken.
async fn run_beside(
    scenario: &Scenario,
    command: &[&str],
    first_statement: &str,
    migration: &str,
) -> Output {
    let transaction = scenario.open_transaction(first_statement).await;
    let command = start_command(scenario, scenario.inboxd(command)).await;
    assert!(!command.is_finished(), "{:?}", command.await);
    finish(transaction, migration).await.unwrap();
    command.await.unwrap()
}

#[tokio::test]
async fn a_migration_that_commits_while_the_last_step_waits_applies_to_the_inbox() {
    let other_topic = insert(1).replace("'test'", "'other'");
    for (migration, statement, expected) in [
        (
            "revoke select on inbox from orders",
            "table inbox",
            Err("42501"),
        ),
        (
            "alter table inbox enable row level security;
             create policy own on inbox using (topic = current_user)",
            "table inbox",
            Ok(0),
        ),
        (
            "create table topics (name text primary key); insert into topics values ('test');
             alter table inbox add foreign key (topic) references topics",
            &insert(2).replace("'test'", "'other'"),
            Err("23503"),
        ),
        (
            "alter table inbox drop constraint inbox_pkey, add primary key (topic, message_id)",
            &other_topic,
            Ok(1),
        ),
    ] {
        let scenario = before_last_step().await;
        let adoption = run_beside(&scenario, &ADOPT, HOLD_FIRST_LOCK, migration).await;
        adoption.success();

        scenario.skip_days(2);
        let result = attempt(&scenario.admin.as_role("orders"), statement).await;
        assert_eq!(result, expected.map_err(String::from), "{migration}");
    }
}

#[tokio::test]
async fn an_object_that_begins_to_use_the_table_while_the_last_step_waits_stops_the_adoption() {
    let scenario = before_last_step().await;
    // A reader keeps the step waiting only for its exclusive lock.
    for (first_statement, migration, refusal, drop) in [
        (
            "table inbox",
            "create view recent as table inbox",
            "the view public.recent",
            "drop view recent",
        ),
        (
            "table inbox",
            "create table log (entry inbox)",
            "uses the table, its row type",
            "drop table log",
        ),
        (
            HOLD_FIRST_LOCK,
            "create table log (message_id uuid references inbox)",
            "references the table",
            "drop table log",
        ),
    ] {
        let adoption = run_beside(&scenario, &ADOPT, first_statement, migration).await;
        adoption.fails(1, refusal);
        assert!(scenario.app.is_inbox_ordinary().await);
        scenario.app.execute(drop).await;
    }
    scenario.ok(&ADOPT).await;
}

#[tokio::test]
async fn an_adoption_by_uuidv7_ids_takes_a_migration_along_too() {
    let scenario = table_with_a_message().await;
    let adopt = [&ADOPT[..], &["--partition-by=message_id"]].concat();
    let migration = "create policy own on inbox using (true)";
    let adoption = run_beside(&scenario, &adopt, HOLD_FIRST_LOCK, migration).await;
    adoption.success();

    let policies = "select from pg_policy where polrelid = 'inbox'::regclass";
    assert_eq!(attempt(&scenario.app, policies).await, Ok(1));
}

#[tokio::test]
async fn an_event_trigger_that_grants_on_all_tables_does_not_keep_the_adoption_from_ending() {
    let scenario = table_with_a_message().await;
    // Each command adds a grant that the table did not have before.
    let grant =
        "create function share() returns event_trigger language plpgsql security definer as $$
        declare reader text := 'reader_' || (select count(*) from pg_roles);
        begin
            execute format('create role %1$s; grant select on all tables in schema public to %1$s',
                reader);
        end $$;
        create event trigger share on ddl_command_end
            when tag in ('CREATE TABLE', 'CREATE FUNCTION') execute function share()";
    scenario.admin.execute(grant).await;
    scenario.ok(&ADOPT).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
async fn an_undo_fails_and_loses_no_row_if_a_new_trigger_discards_the_moved_ones() {
    let scenario = Scenario::second_day().await;
    let gate = Gate::before_ddl(&scenario, "current_query() ~ 'begin to undo'").await;
    let discard = "create function discard() returns trigger language plpgsql
            as 'begin return null; end';
        create trigger discard before insert on inbox for each row execute function discard()";
    let undo = gate.stop(scenario.inboxd(&UNDO)).await;
    // It queues behind the step that pins the inbox.
    let trigger = start_statement(&scenario.app, discard).await;
    gate.open().await;
    trigger.await.unwrap().unwrap();

    undo.await
        .unwrap()
        .fails(1, "a trigger has discarded a row");
    scenario.app.execute("drop function discard cascade").await;
    scenario.ok(&UNDO).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

/// The batch then locks a version of the row that its snapshot cannot see.
#[tokio::test]
async fn an_undo_does_not_fail_if_a_worker_updates_a_row_just_before_it_is_locked() {
    let scenario = Scenario::inbox().await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.live_days(1).await;
    interrupt_undo(&scenario).await;
    let gate = Gate::new(&scenario).await;
    let wrap = "alter function pg_catalog.set_config rename to set_setting;
        create function pg_catalog.set_config(text, text, boolean) returns text language sql as $$
            select public.gate() where $2 = 'undo';
            select pg_catalog.set_setting($1, $2, $3)
        $$";
    scenario.admin.execute(wrap).await;

    let undo = gate.stop(scenario.inboxd(&UNDO)).await;
    let id = message_id(1);
    let update = format!("update inbox set topic = 'done' where message_id = '{id}'");
    scenario.app.execute(&update).await;
    gate.open().await;

    undo.await.unwrap().success();
    let done = "select from inbox where topic = 'done'";
    assert_eq!(attempt(&scenario.app, done).await, Ok(1));
}

#[tokio::test]
async fn a_table_whose_detach_from_the_adopted_table_is_pending_is_not_dropped_with_it() {
    let scenario = Scenario::empty().await;
    let tables = format!(
        "create table inbox (message_id uuid, topic text) partition by list (topic);
         create table tests partition of inbox for values in ('test')
             partition by hash (message_id);
         create table mine partition of tests for values with (modulus 1, remainder 0);
         {}",
        insert(1)
    );
    scenario.app.execute(&tables).await;
    let short_life = ["--key=message_id", "--retention=1d", "--removal-delay=0s"];
    scenario.ok(&[&ADOPT[..], &short_life].concat()).await;

    let reader = scenario.open_transaction("table tests").await;
    let detach = "set statement_timeout = '500ms';
        alter table tests detach partition mine concurrently";
    eventually("a pending detach", async || {
        scenario.app.psql(detach).await.unwrap_err();
        (!scenario.is_attached("mine").await).then_some(())
    })
    .await;
    commit(reader).await;

    scenario.skip_days(2);
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    let undo = scenario.inboxd(&UNDO).run().await;
    assert_eq!(attempt(&scenario.app, "table mine").await, Ok(1));
    let remedy = "alter table public.tests detach partition public.mine finalize";
    assert!(run.failures().concat().contains(remedy), "{run:?}");
    undo.fails(1, remedy);

    scenario.app.execute(remedy).await;
    scenario.ok(&UNDO).await;
    assert_eq!(attempt(&scenario.app, "table mine").await, Ok(1));
}
