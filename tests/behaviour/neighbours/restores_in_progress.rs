//! Maintenance leaves a database alone until the client that restores it has finished, and takes
//! nothing else for a restore. A superuser restores, and inboxd connects as the owner.

mod consumers;

use std::process::Stdio;

use sqlx::{Connection, PgConnection};
use tokio::process::{Child, Command};

use crate::support::{
    Database, PATIENCE, Proxy, eventually, inboxd, programs,
    scenario::{
        FIRST_PARTITION, GUARDED, Scenario, UUIDV7, attempt, attempt_on, insert_id,
        later_message_id,
    },
    succeeded,
};

const PG_RESTORE: &[&str] = &["pg_restore", "--exit-on-error", "dump"];
const PSQL: &[&str] = &["psql", "-Xq", "--set=ON_ERROR_STOP=1", "--file=dump.sql"];

// Patterns for the statements before which a restore is held, in the order of the dump.
const KEY_OF_PARTITION: &str = "ADD CONSTRAINT inbox_[0-9_]+_pkey";
const INDEX_OF_APPLICATION: &str = "CREATE INDEX orders_customer";
const FOREIGN_KEY_OF_APPLICATION: &str = "ADD CONSTRAINT orders_customer_fkey";

/// Makes `inbox` look as if it had come from a dump.
const AS_AFTER_RESTORE: &str = "update inboxd.partitions set table_oid = 1 where name ~ 'inbox_2'";

const DROP_TRIGGERS: &str = r"
    select format('drop trigger %I on %s', tgname, tgrelid::regclass) from pg_trigger
    where tgparentid = 0 and tgfoid::regproc::text ~ 'inbox_' \gexec";

/// The day of the dump, counted from the first.
const DAY_OF_DUMP: u32 = 9;

/// Dumps an application with an inbox. A day later, the inbox's first partition is due for removal.
async fn day_old_dump(mode: &str) -> Scenario {
    let scenario = application(mode).await;
    dump_and_skip_a_day(&scenario).await;
    scenario
}

/// An application with an inbox, on [`DAY_OF_DUMP`].
async fn application(mode: &str) -> Scenario {
    let scenario = Scenario::inbox_with(&[mode]).await;
    let application = "
        create table customers (id int primary key);
        create table orders (customer int references customers);
        create index orders_customer on orders (customer);
        grant select on inbox to backup";
    scenario.admin.execute("create role backup").await;
    scenario.app.execute(application).await;
    scenario.live_days(2).await;
    scenario.skip_days(5);
    scenario.live_days(2).await;
    assert_eq!(deliver(&scenario).await, Ok(1));
    scenario
}

async fn dump_and_skip_a_day(scenario: &Scenario) {
    let dump = r#"pg_dump -Fc -f dump "$DATABASE_URL"; pg_restore -f dump.sql dump"#;
    succeeded(scenario.shell(dump, &[]).await);
    scenario.skip_days(1);
}

/// Delivers the message that is in the dump.
async fn deliver(scenario: &Scenario) -> Result<u64, String> {
    attempt(&scenario.app, &insert_id(later_message_id(DAY_OF_DUMP, 2))).await
}

/// Starts a client program as a superuser, in the folder of the dump.
fn start(scenario: &Scenario, command: &[&str]) -> Child {
    let Scenario { admin, server, .. } = scenario;
    Command::new(programs().join(command[0]))
        .args(["--dbname", &admin.url])
        .args(&command[1..])
        .current_dir(&server.folder)
        .env_remove("PGAPPNAME")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// An idle session, as a pooler can keep one after a restore.
async fn session_named_pg_restore(database: &Database) -> PgConnection {
    let options = database.options.clone().application_name("pg_restore");
    PgConnection::connect_with(&options).await.unwrap()
}

/// Waits for a session in this database that meets a condition, and returns its pid.
async fn pid_of(database: &Database, condition: &str) -> i32 {
    let query = format!(
        "select pid from pg_stat_activity where datname = current_database() and {condition}"
    );
    database.wait_for(&query).await;
    database.value(&query).await
}

/// Ends a session with the statement that the error advises.
async fn end_session(database: &Database, pid: i32) {
    let terminate = format!("select pg_terminate_backend({pid})");
    database.execute(&terminate).await;
    wait_for_end(database, pid).await;
}

/// A backend can outlive its client for a moment.
async fn wait_for_end(database: &Database, pid: i32) {
    let ended = format!("select from pg_stat_activity having every(pid <> {pid})");
    database.wait_for(&ended).await;
}

/// A client program that waits for an advisory lock of the test.
struct Held {
    client: Child,
    pid: i32,
    lock: PgConnection,
}

impl Held {
    async fn start(scenario: &Scenario, command: &[&str]) -> Self {
        let mut lock = scenario.admin.connect().await;
        let locked = attempt_on(&mut lock, "select pg_advisory_lock(1)").await;
        locked.unwrap();
        let client = start(scenario, command);
        let pid = pid_of(&scenario.admin, "wait_event = 'advisory'").await;
        Self { client, pid, lock }
    }

    /// A restore that waits before the first statement that matches a pattern.
    async fn restore(scenario: &Scenario, command: &[&str], statement: &str) -> Self {
        let trigger = format!(
            "create function public.hold() returns event_trigger language plpgsql as $$ begin
               if current_query() ~ '{statement}' and session_user = 'postgres' then
                 perform pg_advisory_xact_lock(1);
               end if;
             end $$;
             create event trigger hold on ddl_command_start execute function public.hold()"
        );
        scenario.admin.execute(&trigger).await;
        Self::start(scenario, command).await
    }

    /// A `psql` in a query that has a snapshot.
    async fn long_query(scenario: &Scenario) -> Self {
        let query = "--command=select pg_advisory_xact_lock(1) from pg_class";
        let held = Self::start(scenario, &["psql", "-X", query]).await;
        pid_of(
            &scenario.admin,
            "application_name = 'psql' and backend_xmin is not null",
        )
        .await;
        held
    }

    /// Lets the client continue. It must end without an error.
    async fn finish(self, scenario: &Scenario) {
        self.lock.close().await.unwrap();
        let output = tokio::time::timeout(PATIENCE, self.client.wait_with_output()).await;
        succeeded(output.unwrap().unwrap());
        wait_for_end(&scenario.admin, self.pid).await;
    }
}

/// The next run removes the expired partition, and leaves a healthy inbox that knows its messages.
async fn assert_is_maintained(scenario: &Scenario) {
    let dropped = scenario.run().await.done("drop");
    assert!(dropped.contains(&FIRST_PARTITION.into()), "{dropped:?}");
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(deliver(scenario).await, Ok(0));
}

/// Tries a run and other commands while a restore into an empty database waits before a statement.
async fn assert_is_left_alone(mode: &str, client: &[&str], statement: &str) {
    let scenario = day_old_dump(mode).await.in_new_database("").await;
    let restore = Held::restore(&scenario, client, statement).await;
    let (program, pid) = (client[0], restore.pid);
    let run = scenario.inboxd(&["run"]).run().await;
    let repair = scenario.inboxd(&["repair"]).run().await;
    let status = scenario.inboxd(&["status"]).run().await;
    restore.finish(&scenario).await;

    let refusal = format!("the database is being restored by {program} (pid {pid})");
    run.fails(1, &refusal);
    repair.fails(1, &refusal);
    assert!(status.stdout.contains(&refusal), "{status:?}");
    assert_is_maintained(&scenario).await;
}

#[tokio::test]
async fn a_run_leaves_a_restore_alone_before_the_keys_of_the_partitions() {
    assert_is_left_alone(GUARDED, PG_RESTORE, KEY_OF_PARTITION).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_run_leaves_a_restore_alone_before_an_index_of_the_application() {
    assert_is_left_alone(GUARDED, PG_RESTORE, INDEX_OF_APPLICATION).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_run_leaves_a_restore_with_psql_alone_before_an_index_of_the_application() {
    assert_is_left_alone(GUARDED, PSQL, INDEX_OF_APPLICATION).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_run_drops_no_partition_before_a_restore_has_added_foreign_keys_and_grants() {
    assert_is_left_alone(GUARDED, PG_RESTORE, FOREIGN_KEY_OF_APPLICATION).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_run_leaves_the_restore_of_a_uuidv7_inbox_alone() {
    assert_is_left_alone(UUIDV7, PG_RESTORE, KEY_OF_PARTITION).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_names_a_restore_over_its_database_and_turns_healthy_afterwards() {
    let scenario = day_old_dump(GUARDED).await;
    let proxy = Proxy::start(scenario.server.port).await;
    let service = scenario
        .serve_on(&Database::on_port(proxy.port, "postgres"))
        .await;
    service.wait_for_status("healthy").await;

    // No rule covers the moment in which `--clean` drops the triggers, so no check may fall there.
    proxy.cut();
    scenario.admin.wait_for_end_of_inboxd().await;
    let clean = ["pg_restore", "--clean", "--if-exists", "dump"];
    let restore = Held::restore(&scenario, &clean, INDEX_OF_APPLICATION).await;
    proxy.restore();

    let refusal = format!("being restored by pg_restore (pid {})", restore.pid);
    eventually(&refusal, async || {
        let problems = service.status().await?["problems"].to_string();
        problems.contains(&refusal).then_some(())
    })
    .await;
    restore.finish(&scenario).await;

    service.wait_for_status("healthy").await;
    assert_eq!(deliver(&scenario).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn an_idle_session_named_pg_restore_stops_only_its_database_and_only_until_it_is_ended() {
    let source = day_old_dump(GUARDED).await;
    let _in_another_database = session_named_pg_restore(&source.admin).await;
    let scenario = source.in_new_database("").await;
    let restore = Held::restore(&scenario, PG_RESTORE, KEY_OF_PARTITION).await;
    restore.finish(&scenario).await;

    let _idle = session_named_pg_restore(&scenario.admin).await;
    let pid = pid_of(&scenario.admin, "application_name = 'pg_restore'").await;
    let remedy = format!("end that session with `select pg_terminate_backend({pid})`");
    scenario.inboxd(&["run"]).run().await.fails(1, &remedy);
    end_session(&scenario.admin, pid).await;
    assert_is_maintained(&scenario).await;
}

#[tokio::test]
async fn one_restored_inbox_stops_the_others_while_psql_is_in_a_write_transaction() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["init", "--inbox=other"]).await;
    scenario.app.execute(AS_AFTER_RESTORE).await;
    scenario.app.psql(DROP_TRIGGERS).await.unwrap();

    let write = "set application_name = psql; select pg_current_xact_id()";
    let _transaction = scenario.open_transaction(write).await;
    let run = scenario.inboxd(&["run", "--inbox=other"]).run().await;
    run.fails(1, "the database is being restored by psql");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_restore_of_another_table_does_not_stop_a_live_inbox() {
    let scenario = day_old_dump(GUARDED).await;
    scenario.admin.execute("drop table orders").await;
    let one_table = ["pg_restore", "--table=orders", "dump"];
    let restore = Held::restore(&scenario, &one_table, "CREATE TABLE public.orders").await;
    assert_is_maintained(&scenario).await;
    restore.finish(&scenario).await;
}

#[tokio::test]
async fn the_dropped_triggers_of_a_live_inbox_are_repaired_beside_a_long_query() {
    let scenario = Scenario::inbox().await;
    scenario.app.psql(DROP_TRIGGERS).await.unwrap();

    let _query = Held::long_query(&scenario).await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_long_query_after_a_complete_restore_does_not_stop_maintenance() {
    let scenario = day_old_dump(GUARDED).await.in_new_database("").await;
    let restore = Held::restore(&scenario, PSQL, KEY_OF_PARTITION).await;
    restore.finish(&scenario).await;

    let _query = Held::long_query(&scenario).await;
    assert_is_maintained(&scenario).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_killed_restore_is_repaired_beside_an_idle_psql() {
    let scenario = day_old_dump(GUARDED).await.in_new_database("").await;
    let restore = Held::restore(&scenario, PG_RESTORE, INDEX_OF_APPLICATION).await;
    end_session(&scenario.admin, restore.pid).await;

    let _psql = start(&scenario, &["psql", "-X"]);
    pid_of(
        &scenario.admin,
        "application_name = 'psql' and state = 'idle'",
    )
    .await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(deliver(&scenario).await, Ok(0));
}

#[tokio::test]
async fn an_empty_copy_of_an_inbox_is_not_taken_for_a_restore() {
    let scenario = Scenario::inbox().await;
    let copy = "create table inbox_new (like inbox including all) partition by range (inbox_day)";
    scenario.app.execute(copy).await;
    scenario.skip_days(1);

    let _query = Held::long_query(&scenario).await;
    assert_eq!(scenario.run().await.done("create"), ["inbox_2027_03_09"]);
}

#[tokio::test]
async fn the_loss_of_all_partitions_is_not_taken_for_a_restore() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = Scenario::inbox_with(&[mode]).await;
        let drop_all = "drop schema inboxd_partitions cascade";
        scenario.app.execute(drop_all).await;

        let _query = Held::long_query(&scenario).await;
        let _restore = session_named_pg_restore(&scenario.admin).await;
        let run = scenario.inboxd(&["run", "--json"]).run().await;
        let created = run.done("create");
        assert!(created.contains(&"inbox_2027_03_02".into()), "{run:?}");
    }
}

#[tokio::test]
async fn an_inbox_that_replaces_a_dropped_one_is_not_taken_for_a_restore() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute("drop table inbox").await;

    let _restore = session_named_pg_restore(&scenario.admin).await;
    let init = scenario.inboxd(&["init", "--json"]).run().await;
    assert_eq!(init.done("create").len(), 7, "{init:?}");
}

#[tokio::test]
async fn a_live_inbox_costs_no_query_for_the_clients_of_a_restore_and_no_count() {
    let scenario = Scenario::inbox().await;
    let proxy = Proxy::start(scenario.server.port).await;
    let app = Database::on_port(proxy.port, "postgres").as_role("app");
    let run = async || {
        let program = inboxd(&app, &["run"]);
        program.clock(&scenario.server.clock).run().await.success()
    };
    proxy.expect("restore_clients");
    scenario.skip_days(1);
    run().await;
    assert!(!proxy.has_seen_expected());
    assert_eq!(scenario.events("count").await.len(), 0);

    scenario.app.execute(AS_AFTER_RESTORE).await;
    run().await;
    assert!(proxy.has_seen_expected());
}
