//! An adoption or an undo that is held up says by whom, and says each thing once. Inserts do not
//! wait with it.

use super::*;
use crate::support::{Server, Service, eventually, scenario::commit};

async fn wait_for_output(program: &Service, text: &str) {
    eventually(text, async || program.log().contains(text).then_some(())).await;
}

/// Runs a command beside an open transaction, and ends that as the command advises.
async fn assert_names_blocker(scenario: &Scenario, flag: &str, statement: &str) {
    let mut blocker = scenario.open_transaction(statement).await;
    let pid = sqlx::query_scalar("select pg_backend_pid()");
    let pid: i32 = pid.fetch_one(&mut blocker).await.unwrap();
    let mut program = scenario.inboxd(&["adopt", "--inbox=inbox", flag]).start();

    let remedy = format!("select pg_terminate_backend({pid})");
    wait_for_output(&program, &remedy).await;
    if statement.contains("share update") {
        // The second line of progress must not repeat the explanation.
        let is_repeated = async || program.log().matches("still waiting").nth(1).map(drop);
        eventually("two lines of progress", is_repeated).await;
    }
    scenario.app.execute(&remedy).await;
    assert!(program.ended().await.success(), "{}", program.log());
    assert_eq!(program.log().matches(&remedy).count(), 1);
}

#[tokio::test]
async fn an_insert_that_queues_behind_an_adoption_does_not_wait_for_the_reader_that_blocks_it() {
    let scenario = table_with_a_message().await;
    let reader = scenario.open_transaction("table inbox").await;
    // The default timeout would make each wait too short to be seen.
    let adopt = ["adopt", "--inbox=inbox", "--yes", "--lock-timeout=500ms"];
    let mut adoption = scenario.inboxd(&adopt).start();
    scenario
        .wait_for("select from pg_locks where not granted and mode = 'AccessExclusiveLock'")
        .await;

    let queued = format!("set lock_timeout = '10s'; {}", insert(2));
    assert_eq!(attempt(&scenario.app, &queued).await, Ok(1));
    commit(reader).await;
    assert!(adoption.ended().await.success(), "{}", adoption.log());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_long_wait_names_the_session_once_and_how_to_end_it() {
    let scenario = table_with_a_message().await;
    let run_lock = "select pg_advisory_lock(x'696e626f7864'::bigint)";
    for (flag, statement) in [
        ("--yes", "table inbox"),
        ("--undo", "lock inbox in share update exclusive mode"),
        ("--yes", run_lock),
    ] {
        assert_names_blocker(&scenario, flag, statement).await;
    }

    // A resumed undo needs no lock before it moves the rows.
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    super::undo::interrupt_undo(&scenario).await;
    assert_names_blocker(&scenario, "--undo", "select from inbox for update").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_vacuum_against_wraparound_is_named_by_the_dry_run_and_by_the_adoption() {
    let scenario = Scenario::on(Server::start(&[("autovacuum_naptime", "1s")])).await;
    let old_table = format!(
        "{TABLE} with (autovacuum_enabled = off, autovacuum_freeze_max_age = 100000,
           autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
         insert into inbox select gen_random_uuid(), repeat('x', 1500)
         from generate_series(1, 9000);
         do $$ begin for n in 0..100000 loop perform txid_current(); commit; end loop; end $$"
    );
    scenario.app.psql(&old_table).await.unwrap();
    let vacuum = "from pg_stat_progress_vacuum where relid::regclass::text ~ '^inbox'";
    scenario.wait_for(&format!("select {vacuum}")).await;
    let pid: i32 = scenario.admin.value(&format!("select pid {vacuum}")).await;

    let session = format!("Session {pid} (autovacuum)");
    let text = scenario
        .ok(&["adopt", "--inbox=inbox", "--dry-run"])
        .await
        .stdout;
    assert!(
        text.contains("against wraparound") && text.contains(&session),
        "{text}"
    );

    let program = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--yes"])
        .start();
    let remedy = format!("select pg_cancel_backend({pid})");
    wait_for_output(&program, &remedy).await;
    scenario.admin.execute(&remedy).await;
    wait_for_output(&program, "read the existing rows").await;
}

#[tokio::test]
async fn only_the_attempt_that_succeeds_explains_the_changes_and_none_mentions_bookkeeping() {
    let scenario = table_with_a_message().await;
    scenario.admin.execute("create role orders login").await;
    let mut text = String::new();
    for (watch, code) in [("--watch=1s", 1), ("--watch=0s", 0)] {
        let adopt = [
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--consumer-roles=orders",
            watch,
        ];
        let output = scenario.inboxd(&adopt).run().await;
        assert_eq!(output.code, Some(code), "{output:?}");
        text += &(output.stderr + &output.stdout);
    }
    for (part, times) in [
        ("Before you adopt", 1),
        ("What changes", 1),
        ("store the policy", 0),
    ] {
        assert_eq!(text.matches(part).count(), times, "{part}: {text}");
    }
}

#[tokio::test]
async fn a_key_index_whose_build_was_interrupted_is_built_again() {
    let scenario = Scenario::empty().await;
    // The primary key begins with the time, so the guard needs another index.
    let table = "create table inbox (message_id uuid, topic text, at timestamptz default now(),
            primary key (at, message_id)) partition by range (at);
        create table old partition of inbox default";
    scenario.app.execute(table).await;
    let indexes = async || {
        let query = "select array(select indisvalid from pg_index
            where indrelid = 'old'::regclass and not indisprimary)";
        scenario.admin.value::<Vec<bool>>(query).await
    };

    // The build waits for this transaction, after it has created its index as invalid.
    let consumer = scenario.open_transaction(&insert(1)).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes"];
    let mut program = scenario.inboxd(&adopt).start();
    let build = "from pg_stat_progress_create_index where phase ~ 'waiting for writers'";
    scenario.wait_for(&format!("select {build}")).await;
    program.process.kill().await.unwrap();
    let end = format!("select pg_terminate_backend(pid, 60000) {build}");
    scenario.admin.execute(&end).await;
    commit(consumer).await;
    assert_eq!(indexes().await, [false]);

    scenario.ok(&adopt).await;
    assert_eq!(indexes().await, [true]);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}
