//! Runs against real catalogs: what they create, what they remove, and what never happens.

use tokio_util::sync::CancellationToken;

use crate::support::{
    Database, database, inboxd,
    scenario::{FIRST_PARTITION, Scenario, attempt, attempt_and_roll_back, commit, insert},
};

const INSERT: &str = "insert into inbox (message_id, topic) values (gen_random_uuid(), 'test')";

#[tokio::test]
async fn repeating_init_changes_nothing() {
    for partition_by in ["inbox_day", "message_id"] {
        let scenario = Scenario::empty().await;
        let config = format!("[[inbox]]\npartition_by = '{partition_by}'");
        let init = async || {
            scenario
                .inboxd(&["init", "--json"])
                .config(&config)
                .run()
                .await
        };
        init().await.success();
        assert_eq!(scenario.deliver(1).await, Ok(1));
        assert_eq!(init().await.success().steps(), [""; 0]);
        assert_eq!(scenario.deliver(1).await, Ok(0));
    }
}

#[tokio::test]
async fn eight_instances_that_start_at_once_create_every_partition_once() {
    let database = database().await;
    let inits = (0..8).map(|_| inboxd(&database, &["init", "--json"]).run());
    let mut created = 0;
    for output in futures_util::future::join_all(inits).await {
        assert_eq!(output.failures(), [""; 0]);
        created += output.done("create").len();
    }
    assert_eq!(created, 7, "the days after the first");
}

/// Inserts until it is stopped, and counts how often an insert had to wait for inboxd.
async fn count_blocked_inserts(database: &Database, stop: &CancellationToken) -> i64 {
    let mut blocked = 0;
    while !stop.is_cancelled() {
        // The count can miss a wait, but a long one makes the insert fail.
        let insert = format!("set local lock_timeout = '1s'; {INSERT}");
        let insert = database.execute(&insert);
        let waiting = database.value::<i64>(
            "select count(*)
             from pg_stat_activity waiting, unnest(pg_blocking_pids(waiting.pid)) blocker
             join pg_stat_activity blocking on blocking.pid = blocker
             where waiting.query like '%insert into%' and blocking.application_name = 'inboxd'",
        );
        let ((), waiting) = tokio::join!(insert, waiting);
        blocked += waiting;
    }
    blocked
}

#[tokio::test]
#[ignore = "slow"]
async fn no_insert_waits_for_a_run_beside_an_open_transaction() {
    let scenario = Scenario::first_partition_due().await;
    let transaction = scenario.open_transaction(INSERT).await;
    let stop = CancellationToken::new();
    let run = async {
        let _stop = stop.clone().drop_guard();
        scenario.run().await
    };
    let (run, blocked) = tokio::join!(run, count_blocked_inserts(&scenario.admin, &stop));
    assert_eq!(blocked, 0);
    assert_eq!(
        run.done("create").len(),
        1,
        "creation does not wait for the transaction"
    );
    assert!(
        run.failures()[0].contains("has a transaction open since"),
        "{run:?}"
    );

    commit(transaction).await;
    assert_eq!(scenario.run().await.failures(), [""; 0]);
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_partition_that_cannot_be_removed_does_not_hold_up_the_others() {
    let scenario = Scenario::first_partition_due().await;
    scenario
        .app
        .execute(&format!("create view report as table {FIRST_PARTITION}"))
        .await;
    let run = scenario.run().await;
    assert!(
        run.failures()[0].contains("view public.report depends on"),
        "{run:?}"
    );
    assert_eq!(
        scenario.problems().await,
        ["inbox: an expired partition cannot be removed"]
    );
    scenario.skip_days(1);
    assert_eq!(scenario.run().await.done("drop"), ["inbox_2027_03_02"]);

    scenario.app.execute("drop view report").await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
}

#[tokio::test]
async fn a_detach_that_was_killed_is_finished_by_the_next_run() {
    let scenario = Scenario::first_partition_due().await;
    let transaction = scenario
        .open_transaction("select count(*) from inbox")
        .await;
    let kill = scenario.wait_for(
        "select from pg_stat_activity where case
            when query like '%concurrently' and wait_event_type = 'Lock'
            then pg_terminate_backend(pid) end",
    );
    let (killed, ()) = tokio::join!(scenario.inboxd(&["run"]).run(), kill);
    assert_eq!(killed.code, Some(1), "{killed:?}");
    commit(transaction).await;

    assert_eq!(scenario.run().await.done("finalize"), [FIRST_PARTITION]);
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

#[tokio::test]
async fn a_partition_that_somebody_detached_is_attached_again_with_its_messages() {
    let scenario = Scenario::inbox().await;
    for _ in ["today", "yesterday"] {
        let detach = format!("alter table inbox detach partition {FIRST_PARTITION}");
        scenario.app.execute(&detach).await;
        assert_eq!(scenario.run().await.done("attach"), [FIRST_PARTITION]);
        assert_eq!(scenario.deliver(1).await, Ok(0));
        scenario.live_days(1).await;
    }
}

#[tokio::test]
async fn a_partition_without_the_marker_is_never_removed() {
    let scenario = Scenario::first_partition_due().await;
    scenario
        .app
        .execute(&format!("comment on table {FIRST_PARTITION} is 'mine'"))
        .await;
    // The trigger that notes a truncation must not write a marker.
    let truncate = format!("truncate {FIRST_PARTITION}");
    scenario.app.execute(&truncate).await;
    for _ in 0..3 {
        scenario.skip_days(1);
        let run = scenario.inboxd(&["run", "--json"]).run().await;
        assert_ne!(run.done("create"), [""; 0]);
    }
    assert!(scenario.is_attached(FIRST_PARTITION).await);
}

#[tokio::test]
async fn an_expired_partition_can_be_kept_for_its_owner() {
    let scenario = Scenario::inbox().await;
    for days in [1, 7, 1, 1] {
        scenario.skip_days(days);
        scenario
            .inboxd(&["run"])
            .config("[[inbox]]\non_expiry = 'keep'")
            .run()
            .await
            .success();
    }
    assert!(!scenario.is_attached(FIRST_PARTITION).await);
    let rows = format!("select count(*) from {FIRST_PARTITION} where topic = 'test'");
    assert_eq!(scenario.app.value::<i64>(&rows).await, 1);
}

/// Debian has no Citus. The detection relies on its setting, and its trigger on distributed tables.
#[tokio::test]
async fn an_inbox_that_citus_distributes_is_never_detached_concurrently() {
    let scenario = Scenario::empty().await;
    scenario
        .admin
        .execute("alter database postgres set citus.version = '14'")
        .await;
    scenario
        .ok(&["init", "--partition-by=message_id", "--removal-delay=0s"])
        .await;
    assert_eq!(
        scenario
            .app
            .value::<i64>("select count(*) from pg_trigger")
            .await,
        0
    );
    for days in [7, 1] {
        scenario.run().await;
        scenario.skip_days(days);
    }
    let citus = "create function citus_truncate_trigger() returns trigger
                     language plpgsql as 'begin return null; end';
                 create trigger truncate_trigger after truncate on inbox
                     execute function citus_truncate_trigger()";
    scenario.app.execute(citus).await;
    // A concurrent detach that times out would stay pending.
    let reader = scenario.open_transaction("table inbox").await;
    assert_eq!(scenario.run().await.failures().len(), 1);
    let pending = "select count(*) from pg_inherits where inhdetachpending";
    assert_eq!(scenario.app.value::<i64>(pending).await, 0);
    commit(reader).await;
    assert_eq!(scenario.run().await.done("drop"), [FIRST_PARTITION]);
}

/// The event trigger stands for Citus, which refuses the attach in its parallel mode.
#[tokio::test]
async fn a_distributed_inbox_with_a_foreign_key_gets_its_partitions_shard_by_shard() {
    let scenario = Scenario::empty().await;
    let has_citus = "alter database postgres set citus.version = '14'";
    scenario.admin.execute(has_citus).await;
    scenario.ok(&["init", "--partition-by=message_id"]).await;
    let distribute = "create table topics (name varchar(255) primary key);
        alter table inbox add foreign key (topic) references topics;
        create function citus_truncate_trigger() returns trigger
            language plpgsql as 'begin return null; end';
        create trigger truncate_trigger after truncate on inbox
            execute function citus_truncate_trigger()";
    scenario.app.execute(distribute).await;
    let refuse = "create function refuse() returns event_trigger language plpgsql as $$ begin
            assert current_setting('citus.multi_shard_modify_mode', true) = 'sequential';
            assert current_setting('citus.propagate_set_commands', true) = 'none';
        end $$;
        create event trigger refuse on ddl_command_start when tag in ('ALTER TABLE')
            execute function refuse()";
    scenario.admin.execute(refuse).await;

    scenario.skip_days(1);
    assert_eq!(scenario.run().await.done("create"), ["inbox_2027_03_09"]);
}

#[tokio::test]
async fn odd_settings_of_the_role_change_nothing() {
    let scenario = Scenario::empty().await;
    for setting in [
        "timezone = 'Asia/Kathmandu'",
        "datestyle = 'German'",
        "search_path = nowhere",
        "statement_timeout = 1",
        "default_transaction_isolation = serializable",
        "exit_on_error = on",
        "array_nulls = off",
        "quote_all_identifiers = on",
        "default_tablespace = pg_global",
    ] {
        scenario
            .admin
            .execute(&format!("alter role app set {setting}"))
            .await;
    }
    // The timeout would be a problem if `app` were the only login that may insert.
    scenario.admin.execute("create role worker login").await;
    let init = ["init", "--json", "--consumer-roles=worker"];
    assert_eq!(scenario.ok(&init).await.done("create").len(), 7);
    assert_eq!(scenario.run().await.steps(), [""; 0]);
    let worker = scenario.admin.as_role("worker");
    assert_eq!(attempt(&worker, &insert(1)).await, Ok(1));
    scenario.skip_days(1);
    assert_eq!(scenario.run().await.failures(), [""; 0]);
    assert_eq!(attempt(&worker, &insert(1)).await, Ok(0));
}

#[tokio::test]
async fn the_guard_is_repaired_while_a_synchronous_standby_is_missing() {
    let scenario = Scenario::second_day().await;
    let disable = "alter table inbox disable trigger inboxd_guard";
    scenario.app.execute(disable).await;
    let require = "alter system set synchronous_standby_names = 'missing'";
    scenario.admin.execute(require).await;
    scenario.server.stop();
    scenario.server.resume();

    scenario.inboxd(&["run"]).run().await;
    assert_eq!(
        attempt_and_roll_back(&scenario.app, &insert(1)).await,
        Ok(0)
    );
}

#[tokio::test]
async fn a_session_has_no_transaction_timeout_and_ignores_the_application_name_in_the_url() {
    let scenario = Scenario::empty().await;
    assert!(scenario.app.url.ends_with("application_name=app"));
    let require_settings = "
        do $$ begin
            alter role app set transaction_timeout = '1h';
        exception when undefined_object then  -- before PostgreSQL 17
        end $$;
        create function require_settings() returns event_trigger language plpgsql as $$ begin
            assert current_setting('application_name') = 'inboxd', 'wrong name';
            assert coalesce(current_setting('transaction_timeout', true), '0') = '0', 'timeout';
        end $$;
        create event trigger require_settings on ddl_command_start
        execute function require_settings()";
    scenario.admin.execute(require_settings).await;
    scenario.ok(&["init"]).await;
}

#[tokio::test]
async fn new_partitions_have_the_tablespace_and_the_replica_identity_of_the_inbox() {
    let scenario = Scenario::inbox().await;
    let changes =
        "set allow_in_place_tablespaces = on; create tablespace fast owner app location '';
         alter table inbox set tablespace fast; alter table inbox replica identity full";
    scenario.admin.psql(changes).await.unwrap();
    scenario.live_days(1).await;
    let properties = "select format('%s %s', spcname, relreplident) from pg_class
               left join pg_tablespace on pg_tablespace.oid = reltablespace
               where relname = 'inbox_2027_03_09'";
    assert_eq!(scenario.app.value::<String>(properties).await, "fast f");
}
