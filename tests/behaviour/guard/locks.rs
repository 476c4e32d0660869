//! Inserts wait only for another delivery of the same message.

use crate::support::{
    Server,
    filter::{FAIL_BUILDS, insert_many},
    scenario::{FIRST_PARTITION, Scenario, attempt_on, commit, insert},
};

/// Pairs of different keys for which PostgreSQL's own hash, or that of the filter, is the same.
const KEYS: [(&str, &str, &str); 7] = [
    ("consumer service, id text", "'billing', 'x'", "'mail', 'x'"),
    (
        "id text, consumer any_service",
        "'x', 'billing'",
        "'x', 'mail'",
    ),
    ("id bigint", "100", "1::bigint << 32 | 101"),
    ("id bigint", "-1", "4294967295"),
    ("id numeric", "5", "-5"),
    ("id pg_lsn", "'0/1'", "'1/0'"),
    (
        "id timestamp",
        "'2000-01-01 00:00:00.000001'",
        "'2000-01-01 01:11:34.967296'",
    ),
];

#[tokio::test]
#[ignore = "slow"]
async fn different_keys_have_different_locks_and_the_same_key_has_one() {
    let scenario = Scenario::empty().await;
    let types =
        "create type service as enum ('billing', 'mail'); create domain any_service as service";
    scenario.app.execute(types).await;
    for (number, (columns, first, second)) in KEYS.into_iter().enumerate() {
        let table = format!("inbox_{number}");
        let key = Vec::from_iter(
            columns
                .split(", ")
                .map(|one| one.split(' ').next().unwrap()),
        );
        let create = format!(
            "create table {table} ({columns}, primary key ({}))",
            key.join(", ")
        );
        scenario.app.execute(&create).await;
        scenario
            .ok(&["adopt", "--yes", "--ahead=1", "--inbox", &table])
            .await;
        let claim = |values| format!("insert into {table} values ({values})");
        let _open = scenario.open_transaction(&claim(first)).await;
        let locks = "select count(*) from pg_locks where locktype = 'advisory'
                     and pid = pg_backend_pid()";
        let mut other = scenario.open_transaction("set lock_timeout = 100").await;
        assert_eq!(
            attempt_on(&mut other, &claim(second)).await,
            Ok(1),
            "{columns}"
        );
        assert_eq!(
            sqlx::query_scalar(locks).fetch_one(&mut other).await.ok(),
            Some(1_i64)
        );
        assert_eq!(
            attempt_on(&mut other, &claim(first)).await,
            Err("55P03".into())
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn finalizing_a_detach_does_not_keep_an_older_transaction_waiting() {
    let scenario = Scenario::first_partition_due().await;
    let older = "set transaction isolation level repeatable read; select";
    let mut older = scenario.open_transaction(older).await;
    let reader = scenario.open_transaction("table inbox").await;
    assert_eq!(scenario.run().await.done("detach"), [""; 0]);
    commit(reader).await;

    // It still sees the partition, so it waits for the lock of the finalize, which waits for it.
    let run = tokio::spawn(scenario.inboxd(&["run", "--json"]).run());
    while !run.is_finished() {
        let read =
            format!("savepoint s; set lock_timeout = 700; table {FIRST_PARTITION}; rollback to s");
        assert_eq!(attempt_on(&mut older, &read).await.err(), None);
    }
    assert_eq!(run.await.unwrap().done("drop"), [""; 0]);
    commit(older).await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
}

/// No repair may queue for a lock without a limit, because inserts would queue behind it.
#[tokio::test]
#[ignore = "slow"]
async fn no_repair_keeps_inserts_waiting_behind_an_open_transaction() {
    let scenario = Scenario::inbox().await;
    let write = &*insert(2);
    for (damage, statement) in [
        ("alter table inbox disable trigger inboxd_key", write),
        (
            "alter table inbox alter inbox_day set default current_date",
            write,
        ),
        ("drop trigger inboxd_delete on inbox", write),
        ("drop trigger inboxd_change on inbox_2027_03_01", write),
        ("alter table inbox enable row level security", write),
        (
            "comment on sequence inbox_latest is 'Managed by inboxd: {\"is_damaged\": true}'",
            write,
        ),
        // This repair has locked the inbox already when it meets the transaction.
        (
            "alter sequence inbox_latest maxvalue 2000000",
            "select pg_sequence_last_value('inbox_latest')",
        ),
    ] {
        scenario.app.execute(damage).await;
        let open = scenario.open_transaction(statement).await;
        scenario.try_run_beside(&insert(1)).await;
        commit(open).await;
        scenario.run().await;
        assert_eq!(scenario.problems().await, [""; 0], "{damage}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_repair_of_a_unique_key_keeps_no_insert_waiting_behind_an_open_transaction() {
    let scenario = Scenario::inbox().await;
    let new = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'new')";
    // An interrupted repair has left the second index. The first key has the name from `init`.
    let leftover = "create index inbox_2027_03_01_key on inbox_2027_03_01 (topic)";
    for (key, setup, statement) in [
        ("pkey", "", new),
        ("key", "", "table inbox"),
        ("key", leftover, "table inbox"),
    ] {
        let damage = format!(
            "alter table {FIRST_PARTITION} drop constraint if exists {FIRST_PARTITION}_{key};
             drop index if exists {FIRST_PARTITION}_{key}; {setup}"
        );
        scenario.app.execute(&damage).await;
        let open = scenario.open_transaction(statement).await;
        scenario.try_run_beside(new).await;
        commit(open).await;
        scenario.run().await;
        assert_eq!(scenario.deliver(1).await, Ok(0), "{setup}; {statement}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_guard_is_repaired_beside_a_slow_autovacuum_and_although_its_commands_are_slow() {
    let scenario = Scenario::on(Server::start(&[("autovacuum_naptime", "1")])).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.live_days(1).await;
    // Autovacuum yields only to a session that has waited for longer than an insert may.
    let slow = format!(
        "alter table inbox disable trigger inboxd_guard; {};
         alter table inbox_2027_03_02 set (autovacuum_vacuum_insert_threshold = 1,
             autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
         create function dawdle() returns event_trigger language plpgsql
             as 'begin perform pg_sleep(0.1); end';
         create event trigger dawdle on ddl_command_start when tag in ('CREATE TRIGGER')
             execute function dawdle()",
        insert_many(30_000)
    );
    scenario.admin.execute(&slow).await;
    scenario
        .wait_for("select from pg_stat_progress_vacuum where relid = 'inbox_2027_03_02'::regclass")
        .await;

    scenario.inboxd(&["run"]).run().await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn finalizing_a_detach_does_not_block_an_insert_that_searches_all_partitions() {
    let scenario = Scenario::first_partition_due().await;
    let reader = scenario.open_transaction("table inbox").await;
    scenario.admin.execute(FAIL_BUILDS).await;
    scenario.inboxd(&["repair"]).run().await;
    assert_eq!(
        scenario
            .inboxd(&["run", "--json"])
            .run()
            .await
            .done("detach"),
        [""; 0]
    );
    commit(reader).await;

    let _newer = scenario.snapshot().await;
    let new = "set transaction isolation level repeatable read;
        insert into inbox (message_id, topic) values (gen_random_uuid(), 'new')";
    let run = scenario.try_run_beside(new).await;
    let steps = run.json()["run"]["steps"].to_string();
    assert!(steps.contains(r#""action":"finalize""#), "{steps}");
}
