//! The refusals and warnings that come before `inboxd adopt` changes anything.

use super::*;
use crate::support::{Database, Server, gate::Gate, scenario::attempt_on};

/// The rest of `create table t`, and a part of the reason for its refusal.
const REFUSALS: &[(&str, &str)] = &[
    ("(id int)", "no unique key"),
    ("(id int unique, other int unique)", "--key other`"),
    ("(id int unique, exclude (id with =))", "t_id_excl"),
    ("(id int unique deferrable)", "deferrable"),
    (
        "(id int); create unique index on t (id) where id > 0",
        "is partial",
    ),
    (
        "(id text); create unique index on t (lower(id))",
        "on an expression",
    ),
    (
        "(a int, id int generated always as (a) stored unique)",
        "is generated",
    ),
    ("(id int unique nulls not distinct)", "nulls not distinct"),
    ("(id money unique)", "cannot hash"),
    (
        "(id text); create unique index on t (id collate \"POSIX\")",
        "cannot hash",
    ),
    (
        "(id int unique, parent int references t (id))",
        "references the table",
    ),
    (
        "(id int unique); create view recent as table t",
        "view public.recent",
    ),
    (
        "(id int) partition by hash (id);
         create table t1 partition of t (unique (id)) for values with (modulus 1, remainder 0);
         create table refunds (id int references t1 (id))",
        "refunds_id_fkey of public.refunds references the table",
    ),
    (
        "(id int unique); create table orders (id int);
         create policy seen on orders using (id in (table t))",
        "policy seen on table public.orders uses the table",
    ),
    (
        "(id int generated always as identity unique);
         create table notes (id int default nextval('t_id_seq'))",
        "of table public.notes uses the table, its row type or its sequence",
    ),
    ("(id int unique); create table log (row t)", "row type"),
    (
        "(id int unique); create function f() returns int return (table t)",
        "public.f()",
    ),
    (
        "(id int unique); create rule r as on delete to t do instead nothing",
        "rule r",
    ),
    (
        "(id int unique); create rule r as on insert to t do instead nothing",
        "rule r would rewrite inserts",
    ),
    (
        "(id int unique) partition by hash (id);
         create table t1 partition of t for values with (modulus 1, remainder 0);
         create trigger mine before update on t1
         for each row execute function suppress_redundant_updates_trigger()",
        "would not fire for rows in the new partitions",
    ),
    (
        "(id int unique); alter table t force row level security",
        "row-level security",
    ),
    (
        "(id int unique); alter table t add check (id > 0) not valid",
        "not valid",
    ),
    ("(id int unique check (id > 0) no inherit)", "no inherit"),
    (
        "(id int unique); create table child () inherits (t)",
        "inheritance",
    ),
    (
        "(id int unique); create table base (); alter table t inherit base",
        "inheritance",
    ),
    (
        "(id int unique); create publication few for table t where (id > 0)",
        "row filter",
    ),
    (
        "(id int unique, secret text); create publication ids for table t (id)",
        "row filter or a column list",
    ),
    (
        "(id int unique, twice int generated always as (2 * id) stored);
         create publication whole for table t",
        "no key as their replica identity",
    ),
    (
        "(id int unique); create function g() returns bool language sql as 'select true from t';
         alter table t add check (g())",
        "set search_path",
    ),
    (
        "(id int unique); create trigger mine before update on t
         execute function suppress_redundant_updates_trigger()",
        "trigger mine would fire",
    ),
    (
        "(id int, consumer text) partition by list (consumer);
         create table t1 partition of t (unique (id)) for values in ('a')",
        "no unique key",
    ),
    ("(id int unique, inbox_day date)", "Rename that column"),
    (
        "(id int unique); create trigger mine before update on t
         for each row execute function suppress_redundant_updates_trigger()",
        "row trigger mine",
    ),
];

#[tokio::test]
#[ignore = "slow"]
async fn a_refusal_has_its_reason_is_that_of_the_dry_run_and_changes_nothing() {
    let scenario = Scenario::empty().await;
    for (rest, reason) in REFUSALS {
        let is_new_syntax = reason.contains("nulls not distinct") || reason.contains("row filter");
        if is_new_syntax && scenario.admin.lacks(reason, 15).await {
            continue;
        }
        scenario
            .app
            .execute(&format!(
                "drop table if exists t cascade; create table t {rest}"
            ))
            .await;
        let before = scenario.admin.schema(&[]).await;
        for flag in ["--dry-run", "--yes"] {
            scenario
                .inboxd(&["adopt", "--inbox", "t", flag])
                .run()
                .await
                .fails(1, reason);
        }
        assert_eq!(scenario.admin.schema(&[]).await, before, "{rest}");
    }
}

#[tokio::test]
async fn an_obstacle_that_appears_between_two_steps_fails_the_adoption() {
    // After the first of these, the plan still has its steps. After the second, it has none.
    for (migration, reason) in [
        (
            "alter table inbox add unique (topic)",
            "inbox_topic_key will no longer be enforced",
        ),
        (
            "create view recent as select topic from inbox",
            "view public.recent",
        ),
    ] {
        let scenario = table_with_a_message().await;
        let gate = Gate::before_ddl(&scenario, "current_query() ~ 'validate constraint'").await;
        let adopt = scenario.inboxd(&["adopt", "--inbox=inbox", "--yes", "--key=message_id"]);
        let adoption = gate.stop(adopt).await;
        scenario.app.execute(migration).await;
        gate.open().await;

        let adoption = adoption.await.unwrap();
        assert!(scenario.admin.is_inbox_ordinary().await, "{migration}");
        adoption.fails(1, reason);
    }
}

#[tokio::test]
async fn nothing_changes_without_a_yes_or_with_a_wrong_flag() {
    let scenario = table_with_a_message().await;
    scenario.app.execute("create index on inbox (topic)").await;
    let before = scenario.admin.schema(&[]).await;
    assert!(
        scenario
            .ok(&["adopt", "--inbox=inbox", "--dry-run"])
            .await
            .stdout
            .contains("message key is (message_id)")
    );
    scenario
        .inboxd(&["adopt", "--inbox=inbox"])
        .run()
        .await
        .fails(1, "--yes");
    for (flag, error) in [
        ("--key=topic", "no unique key on (topic)"),
        ("--key=typo", "not one of the table's columns"),
        ("--keep-while=typo is null", "keep_while"),
        ("--consumer-roles=typo", "consumer_roles"),
        (
            "--partition-schema=public",
            "Choose another --partition-schema",
        ),
    ] {
        scenario
            .inboxd(&["adopt", "--inbox=inbox", "--yes", flag])
            .run()
            .await
            .fails(1, error);
    }
    assert_eq!(scenario.admin.schema(&[]).await, before);
}

#[tokio::test]
async fn the_dry_run_opens_with_the_conflict_target_the_recommendation_and_the_answer() {
    let scenario = table_with_a_message().await;
    let dry_run = async |flags: &[&str]| {
        scenario
            .inboxd(&[&["adopt", "--inbox=inbox", "--dry-run"], flags].concat())
            .run()
            .await
    };
    let flags = ["--retention=30d", "--watch=1m"];
    let text = dry_run(&flags).await.success().stdout;
    let locks =
        "select format('under %s messages', current_setting('max_locks_per_transaction')::int
        * current_setting('max_connections')::int)";
    let lock_limit: String = scenario.admin.value(locks).await;
    let parts = [
        "Before you adopt the table",
        "`on conflict (message_id)` fails",
        "Recommendation: you do not need inboxd",
        "The definition of public.inbox allows its conversion",
        "Your consumers' statements have not been checked yet",
        "inboxd first observes the statements",
        "pg_stat_statements is not installed",
        "Messages expire after 30 days",
        "If you use keys again",
        "Forecast",
        "Good to know",
        "inbox_pkey",
        "`inboxd adopt --undo --inbox public.inbox`",
        "39 index lookups",
        &lock_limit,
        "Reasons for the recommendation",
    ];
    let places = parts.map(|part| text.find(part).unwrap_or_else(|| panic!("{part}: {text}")));
    let second_line = text.find('\n').unwrap() + 1;
    assert!(places[0] == second_line && places.is_sorted(), "{text}");

    for (change, answer, remedy) in [
        (
            "create publication feed for table inbox",
            "ready_after_changes",
            r#"alter publication "feed" set (publish_via_partition_root = true)"#,
        ),
        (
            "create view recent as table inbox",
            "refused",
            "create it again",
        ),
    ] {
        scenario.app.execute(change).await;
        dry_run(&[]).await.fails(1, remedy);
        let output = dry_run(&["--json"]).await;
        let plan = output.json();
        assert_eq!((output.code, &plan["answer"]), (Some(1), &answer.into()));
        let mut findings = plan["findings"].as_array().unwrap().iter();
        assert!(findings.any(|one| one["remedy"].as_str().unwrap().contains(remedy)));
        assert_eq!(plan["worth"].is_null(), answer == "refused");
    }
}

#[tokio::test]
async fn a_note_appears_only_if_it_applies() {
    let scenario = table_with_a_message().await;
    let dry_run = async || {
        scenario
            .ok(&["adopt", "--inbox=inbox", "--dry-run"])
            .await
            .stdout
    };
    let before = dry_run().await;
    let usage = "create table ar_internal_metadata (); create table topics (name text unique);
        alter table inbox add x text references topics (name)";
    scenario.app.psql(usage).await.unwrap();
    let after = dry_run().await;
    for text in ["Rails", "locks public.topics"] {
        assert!(
            after.contains(text) && !before.contains(text),
            "{text}: {after}"
        );
    }
}

/// The causes of the warnings in a dry run.
async fn warnings(scenario: &Scenario, flags: &[&str]) -> Vec<String> {
    let arguments = [&["adopt", "--inbox=inbox", "--dry-run", "--json"], flags].concat();
    let plan = scenario.ok(&arguments).await.json();
    let findings = plan["findings"].as_array().unwrap().iter();
    findings
        .map(|one| one["cause"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn a_warning_needs_a_reason_in_the_table_or_its_statistics() {
    let scenario = Scenario::empty().await;
    let usual = "create table inbox (id uuid primary key default gen_random_uuid(),
            number serial unique, event text not null unique, attempts int default 0);
        insert into inbox (id, event) select gen_random_uuid(), generate_series(1, 100);
        update inbox set attempts = 1; update inbox set attempts = 2";
    scenario.app.psql(usual).await.unwrap();
    scenario
        .wait_for("select from pg_stat_user_tables where n_tup_upd = 200")
        .await;
    assert_eq!(
        warnings(&scenario, &["--key=event"]).await,
        ["the table's rows are updated: 200 updates for 100 inserts"]
    );

    let checkpoints = "alter table inbox add order_id int unique, set unlogged;
        do $$ begin for n in 1..10 loop update inbox set attempts = n; end loop; end $$";
    scenario.app.psql(checkpoints).await.unwrap();
    scenario
        .wait_for("select from pg_stat_user_tables where n_tup_upd = 1200")
        .await;
    assert_eq!(
        warnings(&scenario, &["--key=event", "--accept-differences"]).await,
        [
            "the unique key inbox_order_id_key will no longer be enforced",
            "the table's rows are updated: 1200 updates for 100 inserts",
            "the table's rows are updated unusually often: 1200 updates for 100 inserts",
            "a crash or a failover empties the unlogged table public.inbox",
        ]
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn the_dry_run_foresees_the_warning_about_a_lock_table_that_is_too_small() {
    let scenario = Scenario::on(Server::start(&[("max_locks_per_transaction", "64")])).await;
    scenario.app.execute(TABLE).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    let indexes = "create index on inbox (topic); create index on inbox (done_at)";
    scenario.app.execute(indexes).await;

    // With three indexes, 64 locks for each connection are enough for 64 partitions.
    assert_eq!(warnings(&scenario, &["--retention=55d"]).await, [""; 0]);
    let summary = "the retention period is too long for PostgreSQL's lock table";
    assert_eq!(warnings(&scenario, &["--retention=56d"]).await, [summary]);

    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--retention=55d"])
        .await;
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.ok(&["policy", "--retention=56d"]).await;
    assert_eq!(scenario.problems().await, [format!("inbox: {summary}")]);
}

#[tokio::test]
async fn a_jdbc_session_is_a_warning_in_the_dry_run_and_in_the_adoption() {
    let scenario = table_with_a_message().await;
    let warns = async |flags: &[&str]| {
        let output = scenario
            .ok(&[&["adopt", "--inbox=inbox"], flags].concat())
            .await;
        (output.stdout + &output.stderr).contains("SimpleJdbcInsert")
    };
    let connect = "set application_name = 'PostgreSQL JDBC Driver'";
    scenario.admin.execute("create database other").await;
    let mut elsewhere = Database::on_port(scenario.server.port, "other")
        .connect()
        .await;
    attempt_on(&mut elsewhere, connect).await.unwrap();
    assert!(!warns(&["--dry-run"]).await);

    let mut session = scenario.admin.connect().await;
    attempt_on(&mut session, connect).await.unwrap();
    assert!(warns(&["--dry-run"]).await);
    assert!(!warns(&["--dry-run", "--partition-by=message_id"]).await);
    assert!(warns(&["--yes"]).await);
}

#[tokio::test]
async fn a_dry_run_says_what_would_happen_to_a_table_in_any_state() {
    let scenario = table_with_a_message().await;
    let dry_run = async |flag| {
        scenario
            .ok(&["adopt", "--inbox=inbox", "--dry-run", flag])
            .await
            .stdout
    };
    assert!(dry_run("--undo").await.contains("no adoption to undo"));

    begin_adoption(&scenario).await;
    assert!(
        dry_run("--undo")
            .await
            .contains("remove the column inbox_day")
    );

    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    assert!(
        dry_run("--undo")
            .await
            .contains("ready to be converted back")
    );
    assert!(
        dry_run("--retention=2d")
            .await
            .contains("from 7 days to 2 days")
    );
    assert!(!dry_run("--retention=7d").await.contains("changes"));
}
