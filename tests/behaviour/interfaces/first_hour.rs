//! What the program tells a new user: guessed commands, an empty database, and the next step.

use crate::support::{
    Database, database, inboxd,
    scenario::{FIRST_PARTITION, Scenario},
};

fn nowhere() -> Database {
    Database::at("postgres://a@127.0.0.1:1/b")
}

#[tokio::test]
async fn a_guessed_command_line_is_answered_with_the_right_form() {
    for (line, form) in [
        ("undo", "`inboxd adopt --undo --inbox TABLE`"),
        ("uninstall", "\"Uninstalling inboxd\" in docs/removing.md"),
        ("adopt events", "`inboxd adopt --inbox events`"),
        ("policy events", "`inboxd policy --inbox events`"),
        ("pause 2h", "`inboxd pause --for 2h`"),
        ("pause orders", "applies to all inboxes"),
        ("policy --ahead 7d", "a whole number without a unit"),
        ("adopt --table events", "`--inbox TABLE`"),
        ("serve --port 80", "INBOXD_HTTP__LISTEN="),
        ("init --database-url=postgres://a:secret@b", "DATABASE_URL="),
        ("init postgres://a:secret@b", "DATABASE_URL="),
        ("serve --retention 7d", "init, policy, plan, adopt"),
        ("acknowledge", "--publication <NAME>"),
        ("reload", "restart the service"),
        ("validate", "`inboxd plan`"),
        ("config", "`inboxd plan`"),
        ("run --dry-run", "`inboxd plan`"),
        ("serve --cron x", "INBOXD_SCHEDULE__CRON="),
        ("runs", "`inboxd history`"),
        ("init --id-type text", "\"Text ids\" in docs/consumers.md"),
        ("statsu", "'status'"),
    ] {
        let arguments = Vec::from_iter(line.split(' '));
        let output = inboxd(&nowhere(), &arguments).run().await;
        output.fails(2, form);
        assert!(!output.stderr.contains("secret"), "{output:?}");
    }
}

#[tokio::test]
async fn the_help_lists_the_flags_of_a_command_before_the_global_ones() {
    let help = inboxd(&nowhere(), &["acknowledge", "--help"]).run().await;
    let (own, global) = help.stdout.split_once("Global options:").unwrap();
    assert!(own.contains("--inbox <TABLE>"), "{help:?}");
    assert!(!own.contains("--json") && global.contains("--json"));
}

#[tokio::test]
async fn the_status_tells_an_empty_database_from_one_that_has_lost_its_schema() {
    let database = database().await;
    let empty = inboxd(&database, &["status"]).run().await;
    assert_eq!(empty.code, Some(2));
    let text = "\nThis database has no inbox yet.\nTo create one, run `inboxd init`";
    assert!(empty.stdout.contains(text), "{empty:?}");

    inboxd(&database, &["init"]).run().await.success();
    database.execute("drop schema inboxd cascade").await;
    let damaged = inboxd(&database, &["status"]).run().await;
    assert!(damaged.stdout.contains("\nFAILING"), "{damaged:?}");
}

#[tokio::test]
async fn init_and_adopt_suggest_missing_consumer_roles_and_end_with_the_next_step() {
    let scenario = Scenario::empty().await;
    let table = "create table events (id int primary key)";
    scenario.app.execute(table).await;
    for (arguments, lacks_roles) in [
        (&["init"][..], true),
        (&["init", "--consumer-roles=app"], false),
        (&["adopt", "--yes", "--inbox=events"], true),
    ] {
        let text = scenario.ok(arguments).await.stdout;
        assert_eq!(text.contains("--consumer-roles"), lacks_roles, "{text}");
        assert_eq!(text.contains("grants the role access"), lacks_roles);
        let last_line = text.lines().last().unwrap();
        assert!(last_line.contains("`inboxd serve`"), "{text}");
    }
}

#[tokio::test]
async fn the_dry_run_of_init_opens_with_a_summary_of_all_inboxes() {
    let config = "[[inbox]]\ntable = 'a'\n[[inbox]]\ntable = 'b'\nretention = '30d'";
    let program = inboxd(&database().await, &["init", "--dry-run"]).config(config);
    let script = program.run().await.success().stdout;
    let summary = Vec::from_iter(script.lines().take_while(|line| line.starts_with("--")));
    for part in ["inbox public.a", "inbox public.b", "period of 30 days"] {
        assert!(summary.concat().contains(part), "{summary:?}");
    }
}

#[tokio::test]
async fn the_dry_run_of_adopt_states_the_actual_key_and_lock_timeout() {
    let scenario = Scenario::empty().await;
    let tables = "create table topics (name text unique);
        create table inbox (topic text references topics (name), id uuid, unique (topic, id))";
    scenario.app.execute(tables).await;
    let program = scenario.inboxd(&["adopt", "--inbox=inbox", "--dry-run"]);
    let output = program.config("schedule.lock_timeout = '3s'").run().await;
    let text = output.success().stdout;
    let opening = text.lines().nth(1).unwrap();
    assert!(opening.contains("`on conflict (topic, id)`"), "{text}");
    assert!(text.contains("for up to 3000 ms"), "{text}");
}

#[tokio::test]
async fn a_value_that_cannot_be_a_key_is_refused_with_the_reason() {
    let database = database().await;
    inboxd(&database, &["init"]).run().await.success();
    for (arguments, reason) in [
        (&["message", "nonsense"][..], "message_id is not a UUID"),
        (&["message", "a", "b"], "it needs 1 value"),
    ] {
        inboxd(&database, arguments).run().await.fails(1, reason);
    }
}

#[tokio::test]
async fn the_size_includes_a_detached_partition_that_cannot_be_dropped() {
    let scenario = Scenario::inbox_with(&["--retention=1d", "--removal-delay=0s"]).await;
    let fill = format!(
        "insert into inbox (message_id, topic)
         select gen_random_uuid(), repeat('x', 255) from generate_series(1, 4000);
         create view dependent as table {FIRST_PARTITION}"
    );
    scenario.app.execute(&fill).await;
    scenario.live_days(4).await;
    assert!(!scenario.is_attached(FIRST_PARTITION).await);

    let size = format!("select pg_total_relation_size('{FIRST_PARTITION}')");
    let size: i64 = scenario.admin.value(&size).await;
    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    assert!(
        status["inboxes"][0]["bytes"].as_i64() > Some(size),
        "{status}"
    );
}

#[tokio::test]
async fn a_status_for_the_wrong_table_or_role_names_the_right_one() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init", "--inbox=orders"]).await;
    for config in ["[[inbox]]\nretention = '7d'", "[[inbox]]\ntable = 'order'"] {
        let status = scenario
            .inboxd(&["status", "--json"])
            .config(config)
            .run()
            .await;
        assert!(
            status.stdout.contains("manages public.orders"),
            "{status:?}"
        );

        let only_orders = scenario
            .inboxd(&["status", "--inbox=orders"])
            .config(config);
        assert!(
            only_orders
                .run()
                .await
                .success()
                .stdout
                .contains("public.orders")
        );
    }
    let misspelt = scenario.inboxd(&["status", "--inbox=odrers"]).run().await;
    misspelt.fails(3, "public.odrers is not an inbox");

    scenario.admin.execute("create role consumer login").await;
    let status = scenario
        .inboxd_as("consumer", &["status", "--json"])
        .run()
        .await;
    assert!(
        status.stdout.contains("Connect as the role app"),
        "{status:?}"
    );
}

#[tokio::test]
async fn init_points_to_adopt_after_the_only_inbox_was_unmanaged() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["unmanage", "--inbox=inbox"]).await;
    let text = scenario.ok(&["init"]).await.stdout;
    assert!(
        text.contains("`inboxd adopt --inbox TABLE --dry-run`"),
        "{text}"
    );
    assert!(!text.contains("`inboxd init`"), "{text}");
    scenario.ok(&["adopt", "--inbox=inbox", "--dry-run"]).await;
}
