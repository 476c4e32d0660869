//! Inserts wait only for another delivery of the same message.

use crate::support::scenario::{FIRST_PARTITION, Scenario, attempt, attempt_on, commit, insert};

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
async fn a_rewrite_that_hides_a_closed_partition_raises_40001() {
    let partitioned = "create table inbox (message_id uuid, topic text, at date default now())
        partition by range (at); create table old partition of inbox default";
    for is_adopted in [false, true] {
        let scenario = Scenario::empty().await;
        if is_adopted {
            scenario
                .app
                .execute(&format!("{partitioned}; {}", insert(1)))
                .await;
            scenario
                .ok(&["adopt", "--inbox=inbox", "--yes", "--key=message_id"])
                .await;
        } else {
            scenario.ok(&["init"]).await;
            scenario.deliver(1).await.unwrap();
        }
        scenario.live_days(1).await;
        let migration = scenario
            .open_transaction("alter table inbox add seq bigserial")
            .await;
        let duplicate = format!(
            "set transaction isolation level repeatable read; {}",
            insert(1)
        );
        let finish = async {
            scenario
                .wait_for("select from pg_locks where not granted")
                .await;
            commit(migration).await;
        };
        let (result, ()) = tokio::join!(attempt(&scenario.app, &duplicate), finish);
        assert_eq!(result, Err("40001".into()));
        assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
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
    for damage in [
        "alter table inbox disable trigger inboxd_key",
        "alter table inbox alter inbox_day set default current_date",
        "drop trigger inboxd_delete on inbox",
        "alter table inbox enable row level security",
        "comment on sequence inbox_latest is 'Managed by inboxd: {\"is_damaged\": true}'",
    ] {
        scenario.app.execute(damage).await;
        let writer = scenario.open_transaction(&insert(2)).await;
        scenario.try_run_beside(&insert(1)).await;
        commit(writer).await;
        scenario.run().await;
        assert_eq!(scenario.problems().await, [""; 0], "{damage}");
    }
}
