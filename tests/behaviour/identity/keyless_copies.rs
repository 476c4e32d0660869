//! `create table … (like inbox including all)` copies no unique key, so a warning names the copy.

use super::*;
use crate::adopt::{TABLE, begin_adoption};

const COPY: &str = "create schema globex; create table globex.inbox (like inbox including all)";

#[tokio::test]
async fn a_service_names_a_copy_until_it_has_a_key_or_another_default() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.app.execute("create schema globex").await;
    let service = scenario.serve().await;
    for (change, expected) in [
        (
            "create table globex.inbox (like inbox including defaults)",
            "warning",
        ),
        (
            "create unique index key on globex.inbox (message_id)",
            "healthy",
        ),
        ("drop index globex.key", "warning"),
        (
            "alter table globex.inbox alter inbox_day set default current_date",
            "healthy",
        ),
    ] {
        scenario.app.execute(change).await;
        service.wait_for_status(expected).await;
    }
}

#[tokio::test]
async fn only_a_key_on_the_messages_ends_the_warning_about_a_copy() {
    let scenario = Scenario::empty().await;
    let table = r#"create table inbox ("Event Id" uuid primary key default gen_random_uuid())"#;
    scenario.app.execute(table).await;
    adopt(&scenario, "inbox").await;

    let copies = r#"
        create table a (id bigserial primary key, like inbox including defaults);
        create table b (id int generated always as identity unique, like inbox including all);
        create table c (id uuid primary key, like inbox including all);
        create table d (id serial, like inbox including all, unique (id, "Event Id"));

        create table e (id serial primary key, like inbox including all, unique ("Event Id"));
        create table f (tenant int, like inbox including all, unique (tenant, "Event Id"));
        create table g (like inbox including all, unique ("Event Id"));
        alter table g rename "Event Id" to other;
        alter table g alter other drop default"#;
    scenario.app.execute(copies).await;
    let keyless = ["public.a", "public.b", "public.c", "public.d"];
    assert_eq!(named(&scenario).await, keyless);
}

#[tokio::test]
async fn a_copy_gets_no_step_and_stops_none() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.app.execute(COPY).await;
    let before = scenario.app.schema(&["--schema=globex"]).await;

    scenario.live_days(1).await;
    scenario.ok(&["repair"]).await;
    scenario.ok(&["init"]).await;
    assert_eq!(scenario.run().await.steps(), [""; 0]);
    assert_eq!(named(&scenario).await, ["globex.inbox"]);

    scenario.ok(&["adopt", "--undo", "--inbox=inbox"]).await;
    assert_eq!(named(&scenario).await, ["globex.inbox"]);
    assert_eq!(scenario.app.schema(&["--schema=globex"]).await, before);
}

#[tokio::test]
async fn the_remedy_works_for_a_partitioned_copy() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let copy = format!(
        "{COPY} partition by range (inbox_day);
         create table globex.days partition of globex.inbox default;
         alter table globex.inbox add unique (message_id, inbox_day)"
    );
    scenario.app.execute(&copy).await;
    assert_eq!(named(&scenario).await, ["globex.inbox"]);

    let remedy = scenario.remedy().await;
    assert!(
        remedy.contains("`inboxd init --inbox globex.inbox`"),
        "{remedy}"
    );
    scenario
        .app
        .execute("alter table globex.inbox rename to old")
        .await;
    scenario.ok(&["init", "--inbox", "globex.inbox"]).await;
    assert_takes_message(&scenario, "globex.inbox", 0).await;

    let remedy = scenario.remedy().await;
    scenario
        .app
        .execute(remedy.rsplit('`').nth(1).unwrap())
        .await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn many_copies_are_one_problem_whose_text_does_not_grow() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let copies = r"select format('create table copy_%s (like inbox including all)', number)
        from generate_series(1, 200) as number \gexec";
    scenario.app.psql(copies).await.unwrap();
    assert_eq!(named(&scenario).await.len(), 200);
    assert_eq!(scenario.problems().await.len(), 1);
    assert!(scenario.remedy().await.len() < 1000);
}

#[tokio::test]
async fn an_archive_a_temporary_copy_and_a_table_in_an_adoption_are_not_named() {
    let scenario = Scenario::empty().await;
    scenario.ok(&["init", "--inbox=mail", "--ahead=1"]).await;
    scenario.app.execute(TABLE).await;
    begin_adoption(&scenario).await;
    let tables = "alter table inbox drop constraint inbox_pkey;
        create table archive (like mail);
        create table days (like mail including all) partition by range (inbox_day)";
    scenario.app.execute(tables).await;

    let temporary = "create temporary table staging (like mail including all); commit";
    let _session = scenario.open_transaction(temporary).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}
