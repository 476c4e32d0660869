//! `inboxd adopt` stops without evidence that it does no harm, and its dry run says the same.

use super::*;
use crate::support::{Output, scenario::message_id};

async fn adopt(scenario: &Scenario, flags: &[&str]) -> Output {
    adopt_table(scenario, "inbox", flags).await
}

async fn adopt_table(scenario: &Scenario, table: &str, flags: &[&str]) -> Output {
    let program = scenario.inboxd(&[&["adopt", "--inbox", table], flags].concat());
    program.without_test_defaults().run().await
}

/// Both the dry run and the adoption stop with this answer and this reason, and change nothing.
async fn assert_stops(scenario: &Scenario, flags: &[&str], answer: &str, reason: &str) {
    let before = scenario.admin.schema(&[]).await;
    for mode in ["--dry-run", "--yes"] {
        let output = adopt(scenario, &[&[mode], flags].concat()).await;
        output.fails(1, answer);
        output.fails(1, reason);
    }
    assert_eq!(scenario.admin.schema(&[]).await, before);
}

const NOT_YET: &str = "cannot be converted into an inbox until you make the changes";
const REFUSED: &str = "cannot be converted into an inbox, for the reasons";

#[tokio::test]
async fn the_line_for_ci_adopts_a_new_table_at_once_and_a_bad_migration_then_fails() {
    let docs = include_str!("../../../docs/testing.md");
    let line = docs
        .lines()
        .find(|line| line.starts_with("inboxd "))
        .unwrap();
    assert_eq!(line, "inboxd adopt --inbox processed_events --yes");

    let scenario = Scenario::empty().await;
    let table = "create table processed_events (event_id text primary key, order_id int)";
    scenario.app.execute(table).await;
    let uses = [
        (
            "alter table processed_events add unique (order_id)",
            "0A000",
        ),
        (
            "insert into processed_events values ('a') on conflict (event_id) do nothing",
            "42P10",
        ),
    ];
    // An insert would make it a used table, even if it is rolled back.
    scenario
        .app
        .psql(&format!("begin; {}; rollback", uses[0].0))
        .await
        .unwrap();

    for _ in 0..2 {
        let output = scenario.shell(line, &[]).await;
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && !notes.contains("watch"),
            "{notes}"
        );
    }
    for (statement, sqlstate) in uses {
        assert_eq!(
            attempt(&scenario.app, statement).await,
            Err(sqlstate.into())
        );
    }
}

#[tokio::test]
async fn a_table_with_rows_needs_a_retention() {
    let scenario = table_with_a_message().await;
    let reason = "no retention period was specified";
    assert_stops(&scenario, &["--watch=0s"], NOT_YET, reason).await;

    let program = scenario.inboxd(&["adopt", "--inbox=inbox", "--yes"]);
    let output = program
        .config("[[inbox]]\nretention = '90d'")
        .run()
        .await
        .success();
    assert!(output.stderr.contains("expire after 90 days"), "{output:?}");
}

#[tokio::test]
async fn a_missing_key_is_asked_for_together_with_a_missing_retention() {
    let scenario = table_with_a_message().await;
    scenario
        .app
        .execute("alter table inbox add unique (topic)")
        .await;
    for reason in ["--key message_id` or `inboxd adopt", "Add --retention"] {
        assert_stops(&scenario, &[], NOT_YET, reason).await;
    }
}

#[tokio::test]
async fn a_function_with_a_statement_that_would_break_stops_the_adoption_although_it_is_idle() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(TABLE).await;
    let upsert = "insert into inbox values (gen_random_uuid()) on conflict (message_id) \
        do update set topic = null";
    let filler = "perform 1;\n".repeat(500);
    let in_plpgsql = |body: &str| {
        format!("function at_start() returns void language plpgsql as $$ begin {body}; end $$")
    };
    for routine in [
        format!("function at_start() returns void language sql as '{upsert}'"),
        format!("procedure at_start() language sql as '{upsert}'"),
        in_plpgsql(&format!("execute '{upsert}'")),
        in_plpgsql(&format!("execute format($q${upsert}$q$)")),
        in_plpgsql(&format!("{filler}{upsert};{filler} null")),
    ] {
        let create = format!("drop routine if exists at_start; create {routine}");
        scenario.app.execute(&create).await;
        let output = adopt(&scenario, &["--dry-run"]).await;
        output.fails(1, "the function public.at_start() contains an upsert");
    }
    assert_stops(&scenario, &[], NOT_YET, "--ignore-statements").await;

    let output = adopt(&scenario, &["--yes", "--ignore-statements"])
        .await
        .success();
    assert!(
        output.stderr.contains("WARNING  the function"),
        "{output:?}"
    );
}

#[tokio::test]
async fn the_id_is_not_guessed_among_several_uuids() {
    let scenario = Scenario::empty().await;
    let table =
        "create table inbox (event_id uuid, tenant_id uuid, primary key (event_id, tenant_id))";
    scenario.app.execute(table).await;
    let by_id = "--partition-by=message_id";
    assert_stops(&scenario, &[by_id], REFUSED, "several UUID columns").await;

    let partitioned = format!("drop table inbox; {table} partition by range (event_id)");
    scenario.app.execute(&partitioned).await;
    adopt(&scenario, &["--yes", by_id]).await.success();
}

#[tokio::test]
async fn stored_ids_that_belong_to_no_day_are_refused_before_anything_changes() {
    let scenario = table_with_a_message().await;
    let flags = ["--partition-by=message_id", "--retention=7d", "--watch=0s"];
    let version_4 = "0000a0f6-3600-4000-8000-000000000001";
    let next_year = "01ab6000-0000-7000-8000-000000000001";
    for id in [version_4, next_year] {
        let replace =
            format!("delete from inbox where topic is null; insert into inbox values ('{id}')");
        scenario.app.execute(&replace).await;
        assert_stops(&scenario, &flags, REFUSED, "not UUIDv7 ids").await;
    }

    scenario
        .app
        .execute("delete from inbox where topic is null")
        .await;
    adopt(&scenario, &[&["--yes"], &flags[..]].concat())
        .await
        .success();
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_uuidv7_inbox_keeps_the_name_and_the_kind_of_its_key() {
    let scenario = Scenario::empty().await;
    let key = "(consumer, message_id)";
    for (name, definition, target) in [
        (
            "a",
            format!("alter table a add constraint once unique {key}"),
            "on constraint once",
        ),
        (
            "b",
            format!("alter table b add constraint first primary key {key}"),
            "on constraint first",
        ),
        ("c", format!("create unique index by_index on c {key}"), key),
    ] {
        let table =
            format!("create table {name} (consumer text not null, message_id uuid not null)");
        scenario
            .app
            .execute(&format!("{table}; {definition}"))
            .await;
        let keys = format!(
            "select array(select concat_ws(' ', indexrelid::regclass, contype) from pg_index
             left join pg_constraint on conindid = indexrelid where indrelid = '{name}'::regclass)"
        );
        let before: Vec<String> = scenario.app.value(&keys).await;

        adopt_table(&scenario, name, &["--yes", "--partition-by=message_id"])
            .await
            .success();
        assert_eq!(scenario.app.value::<Vec<String>>(&keys).await, before);
        let id = message_id(1);
        let claim =
            format!("insert into {name} values ('mail', '{id}') on conflict {target} do nothing");
        assert_eq!(
            attempt(&scenario.app, &format!("{claim}; {claim}")).await,
            Ok(1)
        );
    }
    scenario.live_days(1).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_trigger_that_stamps_updates_is_accepted_once_it_lists_its_columns() {
    let scenario = table_with_a_message().await;
    let function = "create function stamp() returns trigger language plpgsql
        as 'begin new.done_at := now(); return new; end'";
    let trigger = "create or replace trigger stamp before update on inbox
        for each row execute function stamp()";
    scenario
        .app
        .execute(&format!("{function}; {trigger}"))
        .await;
    adopt(&scenario, &["--dry-run"])
        .await
        .fails(1, "`update of <columns>`");

    scenario
        .app
        .execute(&trigger.replace("update", "update of topic"))
        .await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(2).await;
    let is_stamped = "select done_at is not null from inbox";
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert!(!scenario.app.value::<bool>(is_stamped).await);
    scenario.app.execute("update inbox set topic = ''").await;
    assert!(scenario.app.value::<bool>(is_stamped).await);
}

/// That setting would take the backslashes out of the patterns in inboxd's SQL.
#[tokio::test]
async fn a_statement_that_would_break_is_found_although_the_role_has_non_standard_strings() {
    let scenario = Scenario::empty().await;
    let setup = format!(
        "{TABLE};
         create function claim() returns void language sql
             as 'insert into inbox values (gen_random_uuid()) on conflict (message_id) do nothing';
         do $$ begin
             alter role app set standard_conforming_strings = off;
         exception when feature_not_supported then  -- from PostgreSQL 19 on
         end $$"
    );
    scenario.app.execute(&setup).await;
    let output = adopt(&scenario, &["--dry-run"]).await;
    output.fails(1, "the function public.claim() contains");
}
