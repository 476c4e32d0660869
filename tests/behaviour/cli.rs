//! The program as people and scripts use it: commands, wrong input and exit codes.

use std::os::unix::fs::PermissionsExt;

use tokio::process::Command;
use uuid::Uuid;

use crate::support::{
    Database, Output, database, eventually, inboxd,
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
async fn drop_day(database: &Database, days_ahead: i64) {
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
async fn the_exit_code_of_run_is_about_today_and_tomorrow_and_not_about_steps() {
    let scenario = Scenario::first_day_due().await;
    scenario
        .app
        .execute(&format!("create view dependent as table {FIRST_PARTITION}"))
        .await;
    let output = scenario.ok(&["run"]).await;
    assert!(
        output.stdout.contains("FAILED") && output.stdout.contains("dependent"),
        "{output:?}"
    );

    drop_day(&scenario.app, 1).await;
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
async fn plan_as_sql_leaves_the_same_catalog_as_a_run() {
    let catalog = "
        select string_agg(concat_ws(' ',
            relname, pg_get_expr(relpartbound, child.oid), reloptions, relacl,
            obj_description(child.oid), pg_get_userbyid(relowner),
            array(select pg_get_constraintdef(oid) from pg_constraint where conrelid = child.oid),
            array(select tgname from pg_trigger where tgrelid = child.oid),
            query_to_xml('select count(*) from ' || relname, false, true, '')
        ), ';' order by relname)
        from pg_class child where relname like 'inbox_2%' and relkind = 'r'";
    let mut catalogs = Vec::new();
    for by_hand in [true, false] {
        let scenario = Scenario::first_day_due().await;
        if by_hand {
            let sql = scenario.ok(&["plan", "--sql"]).await.stdout;
            scenario.admin.psql(&sql).await.unwrap();
        } else {
            scenario.run().await;
        }
        catalogs.push(scenario.app.value::<String>(catalog).await);
    }
    assert_eq!(catalogs[0].split(';').count(), 17, "{}", catalogs[0]);
    assert_eq!(catalogs[0], catalogs[1]);
}

#[tokio::test]
async fn a_service_that_only_reports_needs_no_rights_on_the_inbox_and_has_the_sql_for_its_owner() {
    let scenario = Scenario::inbox().await;
    scenario.skip_days(8);
    scenario.run().await;
    scenario.skip_days(41);
    scenario.live_days(1).await;
    drop_day(&scenario.app, 3).await;
    let role = "create role reporter login;
                grant insert on inbox to reporter;
                grant usage on schema inboxd to reporter;
                grant all on all tables in schema inboxd to reporter";
    scenario.admin.execute(role).await;
    let config = "[[inbox]]\ntable = 'inbox'\nmaintenance = 'report'\nremoval_delay = '0s'";
    let service = scenario
        .inboxd_as("reporter", &["serve"])
        .config(config)
        .start();
    let status = eventually("the status", async || service.status().await);
    let problems = status.await["problems"].as_array().unwrap().clone();
    let titles: Vec<_> = problems.iter().map(|problem| &problem["title"]).collect();
    assert_eq!(
        titles,
        [
            "inbox: no partition for Fri 23 Apr",
            "inbox: 8 expired days can be removed"
        ]
    );
    for problem in &problems {
        scenario
            .admin
            .psql(problem["sql"].as_str().unwrap())
            .await
            .unwrap();
    }
    scenario
        .inboxd(&["status"])
        .config(config)
        .run()
        .await
        .success();
}

#[tokio::test]
async fn plan_shows_the_days_to_come() {
    let database = inbox().await;
    let steps = run(&database, &["plan", "--days", "30", "--json"])
        .await
        .success()
        .json();
    let count = |action| {
        steps
            .as_array()
            .unwrap()
            .iter()
            .filter(|step| step["action"] == action)
            .count()
    };
    assert_eq!(count("create"), 30);
    // The first day expires after 1 + 7 days, and is removed a day later.
    assert_eq!((count("detach"), count("drop")), (22, 22));
    assert!(
        run(&database, &["plan", "--days", "1"])
            .await
            .success()
            .stdout
            .contains("create inboxd_partitions.inbox_")
    );
}

#[tokio::test]
async fn the_exit_code_of_status_is_the_verdict() {
    let database = inbox().await;
    let status = run(&database, &["status"]).await.success();
    assert!(
        status.stdout.contains("public.inbox  healthy"),
        "{status:?}"
    );
    drop_day(&database, 2).await;
    assert_eq!(run(&database, &["status"]).await.code, Some(1));
    drop_day(&database, 0).await;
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
async fn operators_can_hold_a_day_pause_and_forget_a_message() {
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
        .fails(1, "is not on hold");
    run(&database, &["hold", "2020-01-01"])
        .await
        .fails(1, "2020-01-01 of public.inbox has no partition");
    run(&database, &["acknowledge", &today])
        .await
        .fails(1, "is not lost");
    run(&database, &["pause", "--for", "400d"])
        .await
        .fails(1, "within a year");

    let id = Uuid::new_v4();
    let insert = format!("insert into inbox (message_id, topic) values ('{id}', 'orders')");
    let id = id.to_string();
    run(&database, &["message", &id])
        .await
        .fails(1, "is unknown");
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
    let day = ["hold", "2026-12-21"];
    inboxd(&database, &day)
        .config(two)
        .run()
        .await
        .fails(1, "add --inbox with one of public.a, public.b");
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
    output.fails(1, "ahead: use 1 to 366 days");
}

#[tokio::test]
async fn a_signal_ends_a_run_that_waits_for_another() {
    let database = inbox().await;
    let mut other = database.connect().await;
    // The lock of src/postgres/lock.rs.
    sqlx::query("select pg_advisory_lock(x'696e626f7864'::bigint)")
        .execute(&mut other)
        .await
        .unwrap();
    let mut waiting = inboxd(&database, &["run"]).start();
    database.wait_for("select from inboxd.runs where finished_at is null").await;
    // The first is ignored.
    waiting.signal("HUP");
    waiting.signal("TERM");
    // The inbox is ready, with or without this run.
    assert!(waiting.ended().await.success(), "{}", waiting.log());
}

#[tokio::test]
async fn a_first_look_needs_no_database() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let nowhere = Database::at("postgres://a@127.0.0.1:1/b");
    let mut first_insert = None;
    // The data is kept, and so is a server that a killed process left behind.
    for (rows, signal) in [(1, "KILL"), (0, "TERM")] {
        let program =
            inboxd(&nowhere, &["serve", "--embedded"]).env("XDG_DATA_HOME", folder.path());
        let mut service = program.start();
        let log = eventually("the printed commands", async || {
            Some(service.log()).filter(|log| log.contains("http://"))
        })
        .await;
        let line = |start| {
            log.lines()
                .map(str::trim)
                .find(|line| line.starts_with(start))
                .unwrap()
        };
        let insert = first_insert.get_or_insert(line("insert into").to_owned());
        let without_clause = insert.replace(" on conflict do nothing", "");
        let psql = format!(
            "{0} -v VERBOSITY=sqlstate -c \"$0\"; {0} -v VERBOSITY=sqlstate -c \"$1\"",
            line("psql")
        );
        let output = Command::new("sh")
            .args(["-c", &psql, insert, &without_clause])
            .output()
            .await
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(printed, format!("INSERT 0 {rows}\nERROR:  23505\n"));
        service.signal(signal);
        assert_eq!(
            service.ended().await.success(),
            signal == "TERM",
            "{}",
            service.log()
        );
    }
    let is_running = folder.path().join("inboxd/data/postmaster.pid").exists();
    assert!(!is_running, "PostgreSQL stops with the service");
}

#[tokio::test]
async fn the_roles_in_deploy_have_the_rights_that_they_need_and_no_more() {
    let database = database().await;
    let as_role = |role: &str| database.as_role(role);
    // As on managed servers, nobody is a superuser.
    let administrator = "create role administrator login createrole;
        do $$ begin
            execute format('alter database %I owner to administrator', current_database());
        end $$";
    database.execute(administrator).await;
    as_role("administrator")
        .psql(include_str!("../../deploy/roles.sql"))
        .await
        .unwrap();
    let config = "[[inbox]]\nconsumer_roles = ['inbox_consumer']";
    inboxd(&as_role("inboxd"), &["init"])
        .config(config)
        .run()
        .await
        .success();
    database
        .execute("create role orders login; grant inbox_consumer to orders")
        .await;
    let orders = as_role("orders");
    orders
        .execute(
            "insert into inbox (message_id, topic) values (gen_random_uuid(), 'orders')
             on conflict do nothing",
        )
        .await;
    for forbidden in ["delete from inbox", "table inboxd.runs"] {
        let error = sqlx::query(forbidden)
            .execute(&orders.pool)
            .await
            .unwrap_err();
        assert_eq!(
            error.as_database_error().unwrap().code().unwrap(),
            "42501",
            "{forbidden}"
        );
    }
    // The owner's own policies would hide rows from the guard.
    database
        .execute("alter table inbox enable row level security, force row level security")
        .await;
    let status = run(&as_role("inboxd"), &["status"]).await;
    assert_eq!(status.code, Some(2), "{status:?}");
    assert!(
        status.stdout.contains("no force row level security"),
        "{status:?}"
    );
    database
        .execute(
            "drop owned by inboxd, inbox_consumer, orders;
             drop role inboxd, inbox_consumer, orders",
        )
        .await;
}

#[tokio::test]
async fn the_sql_of_a_dry_run_makes_an_empty_inbox() {
    let scenario = Scenario::empty().await;
    let before = scenario.admin.schema(&[]).await;
    let sql = scenario.ok(&["init", "--dry-run"]).await.stdout;
    assert_eq!(scenario.admin.schema(&[]).await, before);
    scenario.admin.psql(&sql).await.unwrap();
    scenario.run().await;
    assert_eq!(
        scenario
            .app
            .value::<i64>("select count(*) from inbox")
            .await,
        0
    );
    assert_eq!(scenario.deliver(1).await, Ok(1));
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
        .fails(1, "public.mail has (source, number)");
    let forget = ["message", "a/b", "7", "--forget", "--reason=replay"];
    scenario
        .inboxd(&forget)
        .run()
        .await
        .fails(1, "public.mail, public.sms have this message");
    scenario
        .ok(&[&forget[..], &["--inbox=mail"]].concat())
        .await;

    let service = scenario.inboxd(&["serve"]).start();
    service.wait_for_verdict("healthy").await;
    let found = service
        .send("GET", "/v1/messages?key=a%2Fb&key=7").await;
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
        ["inbox: the retention is too long for the lock table"]
    );
}

#[tokio::test]
async fn with_json_errors_are_json_too() {
    let database = database().await;
    for (arguments, message) in [
        (&["history", "--json"][..], "inboxd init"),
        (&["hold", "--json", "yesterday"], "YYYY-MM-DD"),
        (&["run", "--json", "--retention=1s"], "1d to 3660d"),
    ] {
        let output = inboxd(&database, arguments).run().await;
        assert!(
            output.json()["error"].as_str().unwrap().contains(message),
            "{output:?}"
        );
    }
}
