//! The guard and an undo write rows under their own `search_path`, so an adoption refuses a
//! function that would fail there, and no other.

use super::*;

/// `unsafe_kind` and `unsafe_cast` fail unless `public` is in the path.
const FUNCTIONS: &str = "
    create function tidy(text) returns text immutable language sql as 'select lower($1)';
    create function unsafe_kind(text) returns text immutable language sql as 'select tidy($1)';
    create function by_text(text) returns text immutable language plpgsql
        as 'begin return public.unsafe_kind($1); end';
    create function by_body(text) returns text immutable return unsafe_kind($1);
    create function with_path(text) returns text immutable set search_path = public
        return unsafe_kind($1);
    create operator !! (rightarg = text, function = unsafe_kind);
    create domain checked as text check (unsafe_kind(value) <> '');
    create domain label as text;
    create function unsafe_cast(text) returns text immutable language sql as 'select $1::label'";

fn generated(kind: &str, expression: &str) -> String {
    format!("alter table inbox add kind {kind} generated always as ({expression}) stored")
}

/// Redelivers a message two days after the adoption, and moves another one in an undo.
async fn assert_rows_can_move(scenario: &Scenario) {
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ahead=2"])
        .await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.live_days(2).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));

    // Here the guard makes a trial insert into the previous day.
    scenario.skip_days(1);
    let new = format!(
        "set transaction isolation level repeatable read; {}",
        insert(3)
    );
    assert_eq!(attempt(&scenario.app, &new).await, Ok(1));
    scenario
        .ok(&["adopt", "--inbox=inbox", "--undo", "--accept-moves"])
        .await;
    assert!(scenario.admin.is_inbox_ordinary().await);
}

#[tokio::test]
async fn a_function_that_needs_the_path_is_refused_however_a_move_would_reach_it() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(FUNCTIONS).await;
    let partitioned = "drop table inbox;
        create table inbox (message_id uuid, topic text, done_at timestamptz,
            unique (message_id, done_at)) partition by range (done_at);
        create table rest partition of inbox default";

    let mut accepted = Vec::new();
    for change in [
        generated("text", "unsafe_kind(topic)"),
        generated("text", "unsafe_cast(topic)"),
        generated("text", "by_text(topic)"),
        generated("text", "by_body(topic)"),
        generated("text", "!! topic"),
        generated("checked", "topic"),
        "alter table inbox add check (topic::checked <> '')".into(),
        "create statistics kinds on (unsafe_kind(topic)) from inbox".into(),
        format!("{partitioned}; alter table rest add check (unsafe_kind(topic) <> '')"),
    ] {
        let create = format!("drop table if exists inbox; {TABLE}; {change}");
        scenario.app.execute(&create).await;
        let output = scenario
            .inboxd(&["adopt", "--inbox=inbox", "--dry-run"])
            .run()
            .await;
        if output.stderr.contains("`alter function public.unsafe_") {
            output.fails(1, "depends on the search_path");
        } else {
            accepted.push(change);
        }
    }
    assert_eq!(accepted, [""; 0]);
}

#[tokio::test]
async fn a_generated_column_is_adopted_after_its_remedy_and_a_default_or_a_domain_needs_none() {
    let scenario = table_with_a_message().await;
    let columns = format!(
        "{FUNCTIONS}; {};
         alter table inbox add safe text generated always as (with_path(topic)) stored,
             add source checked default unsafe_kind('web')",
        generated("text", "unsafe_cast(topic)")
    );
    scenario.app.execute(&columns).await;

    let refusal = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--yes"])
        .run()
        .await;
    refusal.fails(1, "public.unsafe_cast(text) depends on the search_path");
    let remedy = refusal.stderr.split('`').nth(1).unwrap();
    scenario.app.execute(remedy).await;
    assert_rows_can_move(&scenario).await;
}
