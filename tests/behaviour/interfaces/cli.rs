//! The program as people and scripts use it: commands, wrong input and exit codes.

mod plan;

use uuid::Uuid;

use crate::support::{
    Database, Output, database, inboxd,
    scenario::{FIRST_PARTITION, Scenario},
};

async fn run(database: &Database, arguments: &[&str]) -> Output {
    inboxd(database, arguments).run().await
}

/// A database after `inboxd init`.
async fn inbox() -> Database {
    let database = database().await;
    run(&database, &["init"]).await.success();
    database
}

/// Removes the partition of a day, counted from today, as nobody should.
async fn drop_partition(database: &Database, days_ahead: i64) {
    let name = database.partition_name(days_ahead).await;
    database.execute(&format!("drop table {name}")).await;
}

#[tokio::test]
async fn init_prints_an_insert_that_works_once() {
    for partition_by in ["inbox_day", "message_id"] {
        let database = database().await;
        let config =
            format!("[[inbox]]\ntable = 'by_{partition_by}'\npartition_by = '{partition_by}'");
        let output = inboxd(&database, &["init"])
            .config(&config)
            .run()
            .await
            .success();
        let insert = output
            .stdout
            .lines()
            .find(|line| line.trim().starts_with("insert into"))
            .unwrap();
        let printed = database
            .psql(&format!("{insert}\n{insert}\n"))
            .await
            .unwrap();
        assert_eq!(printed, "INSERT 0 1\nINSERT 0 0\n", "{insert}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_exit_code_of_run_is_about_today_and_tomorrow_and_not_about_steps() {
    let scenario = Scenario::first_partition_due().await;
    scenario
        .app
        .execute(&format!("create view dependent as table {FIRST_PARTITION}"))
        .await;
    let output = scenario.ok(&["run"]).await;
    assert!(
        output.stdout.contains("FAILED") && output.stdout.contains("dependent"),
        "{output:?}"
    );

    drop_partition(&scenario.app, 1).await;
    scenario.ok(&["pause", "--for", "1h"]).await;
    assert_eq!(
        scenario.inboxd(&["run"]).run().await.code,
        Some(1),
        "tomorrow has no partition"
    );
    scenario.ok(&["resume"]).await;
    // The token's file is on the host of the service.
    let config = "[http]\nadmin_tokens = [{ name = 'ops', file = '/nowhere' }]";
    scenario
        .inboxd(&["run"])
        .config(config)
        .run()
        .await
        .success();
}

#[tokio::test]
async fn a_run_on_an_empty_database_points_to_init() {
    run(&database().await, &["run"])
        .await
        .fails(1, "Run `inboxd init`");
}

#[tokio::test]
async fn the_exit_code_of_status_shows_the_health() {
    let database = inbox().await;
    let status = run(&database, &["status"]).await.success();
    assert!(
        status.stdout.contains("public.inbox  healthy"),
        "{status:?}"
    );
    drop_partition(&database, 2).await;
    assert_eq!(run(&database, &["status"]).await.code, Some(1));
    drop_partition(&database, 0).await;
    let failing = run(&database, &["status", "--json"]).await;
    assert_eq!(
        (failing.code, &failing.json()["status"]),
        (Some(2), &"failing".into())
    );
    let away = inboxd(&database, &["status"])
        .env("DATABASE_URL", "postgres://a@127.0.0.1:1/b")
        .run()
        .await;
    assert_eq!(away.code, Some(2));
}

#[tokio::test]
async fn operators_can_hold_a_partition_pause_and_forget_a_message() {
    let database = inbox().await;
    let today: String = database
        .value("select (now() at time zone 'UTC')::date::text")
        .await;
    run(&database, &["hold", &today, "--reason", "audit"])
        .await
        .success();
    assert!(
        run(&database, &["status", "--json"])
            .await
            .stdout
            .contains("\"held\"")
    );
    run(&database, &["release", &today]).await.success();
    run(&database, &["release", &today])
        .await
        .fails(1, "has no retention hold");
    run(&database, &["hold", "2020-01-01"])
        .await
        .fails(1, "public.inbox has no partition for 2020-01-01");
    run(&database, &["acknowledge", &today])
        .await
        .fails(1, "are not reported as lost");
    run(&database, &["pause", "--for", "400d"])
        .await
        .fails(1, "at most one year from now");

    let id = Uuid::new_v4();
    let insert = format!("insert into inbox (message_id, topic) values ('{id}', 'orders')");
    let id = id.to_string();
    run(&database, &["message", &id])
        .await
        .fails(1, "no message with this key was found");
    database.execute(&insert).await;
    assert!(
        run(&database, &["message", &id])
            .await
            .success()
            .stdout
            .contains("topic: \"orders\"")
    );
    run(
        &database,
        &["message", &id, "--forget", "--reason", "replay"],
    )
    .await
    .success();
    database.execute(&insert).await;
    let commands: i64 = database
        .value(
            "select count(*) from inboxd.events where kind = 'command' and description !~ '^init'",
        )
        .await;
    assert_eq!(commands, 3, "hold, release and forget");
}

#[tokio::test]
async fn wrong_input_is_refused_with_the_remedy() {
    let database = inbox().await;
    let two = "[[inbox]]\ntable = 'a'\n[[inbox]]\ntable = 'b'";
    inboxd(&database, &["init"])
        .config(two)
        .run()
        .await
        .success();
    let hold = ["hold", "2026-12-21"];
    inboxd(&database, &hold)
        .config(two)
        .run()
        .await
        .fails(1, "Choose one of them with --inbox: public.a, public.b");
    run(&database, &["hold", "2026-12-21", "--inbox", "c"])
        .await
        .fails(1, "public.c is not an inbox");
    run(&database, &["hold", "21.12.2026"])
        .await
        .fails(2, "write it as YYYY-MM-DD");
    inboxd(&database, &["plan"])
        .env("DATABASE_URL", "")
        .run()
        .await
        .fails(1, "set DATABASE_URL");
    inboxd(&database, &["plan"])
        .env("INBOXD_LOG", "inof")
        .run()
        .await
        .fails(1, "INBOXD_LOG is invalid");
    let typos = "[[inbox]]\nretension = '7d'\nahead = 0";
    let output = inboxd(&database, &["plan"]).config(typos).run().await;
    output.fails(1, "inbox[0].retension");
    output.fails(1, "ahead: must be from 1 to 366 days");
}

#[tokio::test]
async fn a_signal_ends_a_run_that_waits_for_another() {
    let database = inbox().await;
    let mut other = database.connect().await;
    // The lock of src/service/postgres/advisory_locks.rs.
    sqlx::query("select pg_advisory_lock(x'696e626f7864'::bigint)")
        .execute(&mut other)
        .await
        .unwrap();
    let mut waiting = inboxd(&database, &["run"]).start();
    database
        .wait_for("select from inboxd.runs where finished_at is null")
        .await;
    // The first is ignored.
    waiting.signal("HUP");
    waiting.signal("TERM");
    // The inbox is ready, with or without this run.
    assert!(waiting.ended().await.success(), "{}", waiting.log());
}

#[tokio::test]
async fn a_service_works_and_stops_although_its_log_cannot_be_written() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(2);
    let full_disk = std::fs::File::create("/dev/full").unwrap();
    let mut service = scenario.inboxd(&["serve"]).start_with_log(full_disk);
    service.wait_for_status("healthy").await;
    service.signal("TERM");
    assert!(service.ended().await.success());
}

#[tokio::test]
async fn a_message_is_found_by_its_own_key_in_all_inboxes() {
    let scenario = Scenario::inbox().await;
    for name in ["mail", "sms"] {
        let table = format!(
            "create table {name} (source text, number int, unique (source, number));
             insert into {name} values ('a/b', 7)"
        );
        scenario.app.execute(&table).await;
        scenario.ok(&["adopt", "--yes", "--inbox", name]).await;
    }
    scenario
        .inboxd(&["message", "a/b"])
        .run()
        .await
        .fails(1, "key of public.mail, public.sms is (source, number)");
    let forget = ["message", "a/b", "7", "--forget", "--reason=replay"];
    scenario
        .inboxd(&forget)
        .run()
        .await
        .fails(1, "in several inboxes (public.mail, public.sms)");
    scenario
        .ok(&[&forget[..], &["--inbox=mail"]].concat())
        .await;

    let service = scenario.inboxd(&["serve"]).start();
    service.wait_for_status("healthy").await;
    let found = service.send("GET", "/v1/messages?key=a%2Fb&key=7").await;
    let found: serde_json::Value = found.json().await.unwrap();
    assert_eq!(
        found["items"],
        scenario.ok(&["message", "a/b", "7", "--json"]).await.json()
    );
    assert_eq!(found["items"][0]["inbox"], "public.sms");
}

#[tokio::test]
async fn a_retention_that_does_not_fit_the_lock_table_is_a_warning() {
    let scenario = Scenario::inbox_with(&["--retention=365d"]).await;
    assert_eq!(
        scenario.problems().await,
        ["inbox: the retention period is too long for PostgreSQL's lock table"]
    );
}

#[tokio::test]
async fn with_json_errors_are_json_too() {
    let database = database().await;
    for (arguments, message) in [
        (&["history", "--json"][..], "inboxd init"),
        (&["hold", "--json", "yesterday"], "YYYY-MM-DD"),
        (&["policy", "--json", "--retention=1s"], "1d to 3660d"),
    ] {
        let output = inboxd(&database, arguments).run().await;
        assert!(
            output.json()["error"].as_str().unwrap().contains(message),
            "{output:?}"
        );
    }
}
