//! The refusals and warnings that come before `inboxd adopt` changes anything.

use super::*;
use crate::support::Server;

/// The rest of `create table t`, and a part of the reason for its refusal.
const REFUSALS: &[(&str, &str)] = &[
    ("(id int)", "no unique key"),
    ("(id int unique, other int unique)", "within a day only"),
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
        "references it",
    ),
    (
        "(id int unique); create view recent as table t",
        "view public.recent",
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
        "(id int unique); alter table t force row level security",
        "row-level security",
    ),
    (
        "(id int unique); alter table t add check (id > 0) not valid",
        "not valid",
    ),
    (
        "(id int unique); create table child () inherits (t)",
        "inheritance",
    ),
    (
        "(id int unique); create publication few for table t where (id > 0)",
        "row filter",
    ),
    (
        "(id int unique, twice int generated always as (2 * id) stored);
         create publication whole for table t",
        "needs a replica identity",
    ),
    (
        "(id int unique); create function g() returns bool language sql as 'select true from t';
         alter table t add check (g())",
        "set search_path",
    ),
    (
        "(id int unique); create trigger mine before update on t
         execute function suppress_redundant_updates_trigger()",
        "mine on updates",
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
async fn a_refusal_has_its_reason_is_that_of_the_dry_run_and_changes_nothing() {
    let scenario = Scenario::empty().await;
    for (rest, reason) in REFUSALS {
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
async fn the_refusal_of_a_small_table_adds_that_it_does_not_need_inboxd() {
    let scenario = table_with_a_message().await;
    scenario
        .app
        .execute("create view all_rows as table inbox")
        .await;
    let output = scenario.inboxd(&["adopt", "--dry-run"]).run().await;
    output.fails(1, "you do not need inboxd");
}

#[tokio::test]
async fn nothing_changes_without_a_yes_or_with_a_wrong_flag() {
    let scenario = table_with_a_message().await;
    scenario.app.execute("create index on inbox (topic)").await;
    let before = scenario.admin.schema(&[]).await;
    assert!(
        scenario
            .ok(&["adopt", "--dry-run"])
            .await
            .stdout
            .contains("Its key is (message_id)")
    );
    scenario.inboxd(&["adopt"]).run().await.fails(1, "--yes");
    for (flag, error) in [
        ("--key=topic", "no unique key on (topic)"),
        ("--key=typo", "not one of its columns"),
        ("--keep-while=typo is null", "keep_while"),
        ("--consumer-roles=typo", "consumer_roles"),
        (
            "--partition-schema=public",
            "Choose another --partition-schema",
        ),
        ("--undo", "no adoption"),
    ] {
        scenario
            .inboxd(&["adopt", "--yes", flag])
            .run()
            .await
            .fails(1, error);
    }
    assert_eq!(scenario.admin.schema(&[]).await, before);
}

#[tokio::test]
async fn what_will_break_is_said_beforehand() {
    let scenario = Scenario::on(Server::start(&[(
        "shared_preload_libraries",
        "pg_stat_statements",
    )]))
    .await;
    scenario.app.execute(TABLE).await;
    let dry_run = async || scenario.ok(&["adopt", "--dry-run"]).await.stdout;
    let before = dry_run().await;
    scenario
        .admin
        .execute("create extension pg_stat_statements")
        .await;
    let usage = format!(
        "{}; update inbox set done_at = now(); delete from inbox where ctid = '(9,9)';
         create table ar_internal_metadata (); create publication feed for table inbox;
         create table topics (name text unique);
         alter table inbox add x text references topics (name)",
        insert(1).replace("conflict", "conflict (message_id)")
    );
    scenario.app.psql(&usage).await.unwrap();
    scenario
        .wait_for("select from pg_stat_user_tables where n_tup_upd > 0")
        .await;
    let after = dry_run().await;
    for text in [
        "conflict (message_id)",
        "where ctid",
        "keep_while",
        "Rails",
        "publication feed",
        "locks public.topics",
    ] {
        assert!(
            after.contains(text) && !before.contains(text),
            "{text}: {after}"
        );
    }
}
