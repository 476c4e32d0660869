//! A test insert that has proven nothing, and the errors that are never excused in that way.

use serde_json::{Value, json};

use super::damaged_indexes::after_first_repair;
use crate::support::{
    eventually,
    indexes::NOT_RECOGNISED,
    scenario::{GUARDED, Scenario, UUIDV7},
};

/// What the triggers use. The last line has names that the words of an error could be taken for.
const OBJECTS: &str = r#"
    create table audit (topic text);
    create table "журнал" ();
    create type mood as enum ('good');
    create function note(text) returns bool language sql as 'select true';
    create function note(mood, int) returns bool language sql as 'select true';
    create function same(mood, text) returns bool language sql as 'select true';
    create operator === (leftarg = mood, rightarg = text, function = same);
    create schema other;
    create table other.text (); create table other.exist (); create table other.function ()"#;

/// Makes each insert statement run this code first.
async fn run_before_inserts(scenario: &Scenario, code: &str) {
    let trigger = format!(
        "create or replace function mine() returns trigger language plpgsql
           as $$ begin {code}; return null; end $$;
         create or replace trigger mine before insert on inbox execute function mine()"
    );
    scenario.app.execute(&trigger).await;
}

async fn status(scenario: &Scenario) -> Value {
    scenario.inboxd(&["status", "--json"]).run().await.json()
}

/// Whether the only inbox is failing, untested or healthy.
fn verdict(status: &Value) -> &str {
    if status["untested"] == json!(["public.inbox"]) && status["status"] == "healthy" {
        return "untested";
    }
    status["status"].as_str().unwrap()
}

/// Gives each piece of code an inbox of its own. A check that finds a failure takes seconds, so
/// they all share one check.
async fn assert_verdicts(mode: &str, cases: &[(impl AsRef<str>, &str)]) {
    let scenario = Scenario::empty().await;
    scenario.app.execute(OBJECTS).await;
    let sections = (0..cases.len()).map(|number| format!("[[inbox]]\ntable = 'i{number:02}'\n"));
    let init = scenario.inboxd(&["init", mode, "--retention=1d", "--ahead=1"]);
    let init = init.config(&String::from_iter(sections));
    init.run().await.success();
    for (number, (code, _)) in cases.iter().enumerate() {
        let code = code.as_ref();
        let trigger = format!(
            "create function f{number}() returns trigger language plpgsql
               as $$ begin {code}; return null; end $$;
             create trigger mine before insert on i{number:02} execute function f{number}()"
        );
        scenario.app.execute(&trigger).await;
    }

    let status = status(&scenario).await;
    for (number, (code, expected)) in cases.iter().enumerate() {
        let inbox = &status["inboxes"][number];
        let untested = status["untested"].as_array().unwrap();
        let found = if untested.contains(&inbox["name"]) {
            "untested"
        } else {
            inbox["status"].as_str().unwrap()
        };
        assert_eq!(
            found,
            *expected,
            "{}: {}",
            code.as_ref(),
            status["problems"]
        );
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn only_a_name_that_another_search_path_could_find_is_excused() {
    let cases = [
        ("perform public.note('a'::text, 'b'::text)", "failing"),
        ("perform other.note('a'::text)", "failing"),
        ("perform gone('a'::text)", "failing"),
        ("perform from other.audit", "failing"),
        ("perform from gone.audit", "failing"),
        ("perform from gone", "failing"),
        ("perform null::other.mood", "failing"),
        (
            "perform 'good'::public.mood operator(other.===) ''::text",
            "failing",
        ),
        ("perform 1 = ''::text", "failing"),
        ("perform current_setting('app.mood')", "failing"),
        ("perform public.note('a'::text)", "healthy"),
        ("perform note('a'::text)", "untested"),
        ("perform note('good'::public.mood, 1)", "untested"),
        ("insert into audit default values", "untested"),
        (r#"perform from "журнал""#, "untested"),
        ("perform null::mood", "untested"),
        ("perform 'good'::public.mood === ''::text", "untested"),
    ];
    for mode in [GUARDED, UUIDV7] {
        assert_verdicts(mode, &cases).await;
    }
}

/// A machine need not have other locales, so the triggers raise PostgreSQL's translations.
#[tokio::test]
#[ignore = "slow"]
async fn an_error_is_understood_in_other_languages() {
    let mut cases = Vec::new();
    for (condition, message) in [
        ("undefined_function", "Funktion %note(text) existiert nicht"),
        ("undefined_function", "関数%note(text)は存在しません"),
        (
            "undefined_function",
            "%note(public.mood) 이름의 함수가 없음",
        ),
        ("undefined_table", "la relation « %audit » n''existe pas"),
        ("undefined_table", "отношение \"%журнал\" не существует"),
        (
            "undefined_table",
            "\"%audit\" 이름의 릴레이션(relation)이 없습니다",
        ),
    ] {
        for (schema, expected) in [("", "untested"), ("other.", "failing")] {
            let code = format!("raise '{message}', '{schema}' using errcode = '{condition}'");
            cases.push((code, expected));
        }
    }
    assert_verdicts(GUARDED, &cases).await;
}

#[tokio::test]
async fn an_excused_error_hides_a_broken_check_and_so_the_inbox_is_untested_with_the_reason() {
    for mode in [GUARDED, UUIDV7] {
        let scenario = Scenario::inbox_with(&[mode]).await;
        scenario.app.execute("create table audit ()").await;
        run_before_inserts(&scenario, "insert into audit default values").await;
        assert_eq!(scenario.deliver(2).await, Ok(1));
        assert_eq!(status(&scenario).await["status"], "healthy");

        let check = "alter table inbox add check (false) not valid";
        scenario.app.execute(check).await;
        let status = status(&scenario).await;
        assert_eq!(verdict(&status), "untested");
        let reason = status["untested_reasons"]["public.inbox"].as_str().unwrap();
        assert!(reason.contains(r#""audit""#), "{reason}");
        let text = scenario.ok(&["status"]).await.stdout;
        assert!(text.contains("has not tested") && text.contains("search_path"));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_service_follows_each_change_between_failing_untested_and_healthy() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute("create table audit ()").await;
    let service = scenario.serve().await;
    let open_problems = "select from inboxd.problems having count(*) =";
    for (code, expected, problems) in [
        ("perform from other.audit", "failing", 1),
        ("perform from audit", "untested", 0),
        ("perform from public.audit", "healthy", 0),
        ("perform pg_sleep(3)", "untested", 0),
        ("null", "healthy", 0),
    ] {
        run_before_inserts(&scenario, code).await;
        eventually(code, async || {
            (verdict(&service.status().await?) == expected).then_some(())
        })
        .await;
        let is_recorded = format!("{open_problems} {problems}");
        scenario.wait_for(&is_recorded).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_test_that_has_proven_nothing_does_not_end_a_deduplication_gap() {
    let scenario = after_first_repair(&[]).await;
    scenario.app.execute("create table audit ()").await;
    run_before_inserts(&scenario, "perform from audit").await;
    assert_eq!(scenario.problems().await, [NOT_RECOGNISED]);

    let remedies = "reindex table inbox_2027_03_01;
        alter function mine set search_path = public, pg_temp";
    scenario.app.execute(remedies).await;
    scenario.run().await;
    assert_eq!(verdict(&status(&scenario).await), "healthy");
}

#[tokio::test]
async fn a_uuidv7_inbox_is_untested_while_it_has_a_trigger_that_only_new_messages_fire() {
    let scenario = Scenario::inbox_with(&[UUIDV7, "--retention=1d", "--ahead=1"]).await;
    let trigger = "create function mine() returns trigger language plpgsql
          as $$ begin perform from public.gone; return null; end $$;
        create trigger mine after insert on inbox for each row execute function mine()";
    scenario.app.execute(trigger).await;
    assert_eq!(scenario.deliver(2).await, Err("42P01".into()));
    assert_eq!(verdict(&status(&scenario).await), "untested");

    scenario.app.execute("drop trigger mine on inbox").await;
    assert_eq!(verdict(&status(&scenario).await), "healthy");
}
