//! Names and keys that a terminal, a shell or the parser of the command line could misread.

use crate::support::{
    eventually,
    gate::{Gate, start_command},
    scenario::{Scenario, attempt},
    succeeded,
};

/// It would clear the screen in two ways, and forge a line.
const NAME: &str = "\"a\x1b[2J\u{9b}2J\r\nforged\"";

#[track_caller]
fn assert_harmless(text: &str) {
    let is_raw = |character: char| character.is_control() && character != '\n';
    assert!(!text.contains(is_raw), "{text:?}");
    assert!(text.contains(r"\u001b[2J\u009b2J"), "{text:?}");
}

#[tokio::test]
async fn no_command_and_no_log_prints_the_control_characters_of_a_name_or_a_reason() {
    let scenario = Scenario::empty().await;
    let id = "00000000-0000-0000-0000-000000000001";
    scenario.ok(&["init", "--ahead=1", "--inbox", NAME]).await;
    let insert = format!("insert into {NAME} values ('{id}', '{NAME}')");
    scenario.app.execute(&insert).await;
    scenario.ok(&["hold", "2027-03-01", "--reason", NAME]).await;
    scenario.skip_days(1);

    for line in ["plan", "run", "status", "partitions", "policy", "history"] {
        let text = scenario.inboxd(&[line]).run().await.stdout;
        assert_harmless(&text);
        assert!(!text.contains("\nforged"), "{text}");
    }
    assert_harmless(&scenario.ok(&["message", id]).await.stdout);
    let refusal = scenario.inboxd(&["unmanage", "--inbox", NAME]).run().await;
    assert_harmless(&refusal.stderr);

    let json = scenario.ok(&["policy", "--json"]).await;
    assert_harmless(&json.stdout);
    assert_eq!(json.json()[0]["inbox"], format!("public.{NAME}"));

    // The command in the refusal can still be pasted.
    let release = refusal.stderr.split('`').nth(1).unwrap();
    succeeded(scenario.shell(release, &[]).await);

    for format in ["text", "json"] {
        let config = format!("log.format = '{format}'");
        let service = scenario.inboxd(&["serve"]).config(&config);
        let service = service.env("INBOXD_TABLE", NAME);
        let service = service.env("INBOXD_PARTITION_SCHEMA", "other").start();
        let has_warned = async || Some(service.log()).filter(|log| log.contains("is ignored"));
        let log = eventually("the warning", has_warned).await;
        assert_harmless(&log);
        assert!(!log.contains("\nforged"), "{log}");
    }
}

#[tokio::test]
async fn a_redirected_script_has_the_exact_name() {
    let scenario = Scenario::empty().await;
    let script = scenario.ok(&["init", "--dry-run", "--inbox", NAME]).await;
    scenario.app.psql(&script.stdout).await.unwrap();
    assert_eq!(
        attempt(&scenario.app, &format!("table {NAME}")).await,
        Ok(0)
    );
}

#[tokio::test]
async fn a_value_that_begins_with_a_dash_gets_a_hint_that_works() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (id text primary key); insert into inbox values ('-x7')";
    scenario.app.execute(table).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    let run = async |line: &str| {
        let arguments = Vec::from_iter(line.split(' '));
        scenario.inboxd(&arguments).run().await
    };

    for (line, hint) in [
        ("message -x7", "`inboxd message -- KEY`"),
        ("message -d7", "`inboxd message -- KEY`"),
        ("message -c7", "`inboxd message -- KEY`"),
        ("message --x7", "`inboxd message -- KEY`"),
        ("message billing -x7", "`inboxd message -- KEY`"),
        ("pause --for=1h --reason -x", "--reason=VALUE"),
        ("policy --keep-while -1<0", "--keep-while=VALUE"),
        ("message a --table inbox", "name the table with"),
        ("message a --forgt", "--forget"),
    ] {
        run(line).await.fails(2, hint);
    }
    run("message -- -x7").await.success();
    run("pause --for=1h --reason=-x").await.success();
}

#[tokio::test]
async fn a_name_that_needs_quotes_gets_a_hint_that_works() {
    let scenario = Scenario::empty().await;
    let tables = r#"create table "Orders" (id text primary key); create table "a.b" ()"#;
    scenario.app.execute(tables).await;
    let errors = async |line: &str| {
        let output = scenario.shell(&format!("inboxd {line}"), &[]).await;
        assert!(!output.status.success(), "{line}");
        String::from_utf8(output.stderr).unwrap()
    };

    let flag = r#"--inbox 'public."Orders"'"#;
    let error = errors(r#"adopt --inbox "Orders" --dry-run"#).await;
    assert!(error.contains(flag), "{error}");
    let adopt = format!("inboxd adopt {flag} --yes --watch 0s");
    succeeded(scenario.shell(&adopt, &[]).await);

    for (line, hint) in [
        (
            "status --inbox Orders",
            "`inboxd status` to list the inboxes",
        ),
        ("repair --inbox orders", flag),
        ("policy --inbox Orders", flag),
        ("adopt --inbox a.b", r#"--inbox 'public."a.b"'"#),
        (
            r#"init --inbox "my-inbox""#,
            "put single quotes around them",
        ),
    ] {
        let error = errors(line).await;
        assert!(error.contains(hint), "{line}: {error}");
    }

    // The table that was named exists, so its own error is the right one.
    scenario.app.execute("create table orders ()").await;
    let error = errors("adopt --inbox orders --dry-run").await;
    assert!(!error.contains("double quotes"), "{error}");
}

#[tokio::test]
async fn the_later_of_two_policy_commands_says_what_to_do() {
    let scenario = Scenario::inbox().await;
    let gate = Gate::before_ddl(&scenario, "tg_tag = 'COMMENT'").await;
    let first = gate.stop(scenario.inboxd(&["policy", "--ahead=3"])).await;
    let arguments = ["policy", "--retention=30d"];
    let second = start_command(&scenario, scenario.inboxd(&arguments)).await;
    gate.open().await;

    first.await.unwrap().success();
    second.await.unwrap().fails(1, "same time. Try again");
    let policy = scenario.ok(&arguments).await.stdout;
    assert!(policy.contains("30 days"), "{policy}");
}
