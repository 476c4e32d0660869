//! A variable for all inboxes never makes one of several keep less.

use chrono::{DateTime, Utc};
use serde_json::Value;

use crate::support::{
    Output, eventually,
    scenario::{GUARDED, Scenario, UUIDV7},
};

const IGNORED: &str = "an environment variable is ignored";
const WEEK: &[(&str, &str)] = &[("INBOXD_RETENTION", "7d")];

/// Runs a command that may end with the exit code of a warning.
async fn run(scenario: &Scenario, line: &str, variables: &[(&str, &str)]) -> Output {
    let mut program = scenario.inboxd(&Vec::from_iter(line.split(' ')));
    for (name, value) in variables {
        program = program.env(name, value);
    }
    let output = program.run().await;
    assert!(!output.stdout.is_empty(), "{output:?}");
    output
}

async fn policy(scenario: &Scenario, inbox: &str) -> Value {
    let arguments = ["policy", "--json", "--inbox", inbox];
    scenario.ok(&arguments).await.json()[0].take()
}

#[tokio::test]
async fn a_table_that_is_adopted_beside_a_service_keeps_its_retention_with_a_warning() {
    let scenario = Scenario::inbox().await;
    let service = scenario.inboxd(&["serve"]).env("INBOXD_RETENTION", "7d");
    let service = service.config("observer.interval = '300ms'").start();
    service.wait_for_status("healthy").await;
    let table = "create table orders (id text primary key); insert into orders values ('a')";
    scenario.app.execute(table).await;
    let adopt = "adopt --inbox=orders --yes --retention=90d";
    run(&scenario, adopt, &[]).await.success();

    // A request starts no run while an earlier one is in progress.
    let adopted_at = scenario.server.clock.now();
    let status = eventually("a run after the adoption", async || {
        service.send("POST", "/v1/runs").await;
        let status = service.status().await?;
        let started_at: DateTime<Utc> = status["last_run"]["started_at"].as_str()?.parse().ok()?;
        (started_at > adopted_at).then_some(status)
    })
    .await;
    assert!(status["problems"].to_string().contains(IGNORED), "{status}");
    assert_eq!(status["inboxes"][1]["pending_change"], Value::Null);
    assert_eq!(policy(&scenario, "orders").await["retention"], "90days");
}

#[tokio::test]
async fn no_safeguard_is_loosened_until_the_command_of_the_warning_is_run() {
    let variables = [
        ("INBOXD_RETENTION", "2d"),
        ("INBOXD_REMOVAL_DELAY", "1h"),
        ("INBOXD_ON_EXPIRY", "drop"),
    ];
    for mode in [GUARDED, UUIDV7] {
        let scenario = Scenario::inbox_with(&[mode, "--on-expiry=keep", "--ahead=1"]).await;
        scenario.ok(&["init", "--inbox=mail", "--ahead=1"]).await;
        let before = policy(&scenario, "inbox").await;

        for line in ["run", "run --inbox=inbox", "init --inbox=inbox"] {
            let output = run(&scenario, line, &variables).await;
            assert!(output.stdout.contains(IGNORED), "{line}: {output:?}");
        }
        assert_eq!(policy(&scenario, "inbox").await, before);
        let plan = run(&scenario, "plan --days=5 --inbox=inbox", &variables).await;
        assert!(!plan.stdout.contains("2 days"), "{plan:?}");
        let shown = run(&scenario, "policy", &variables).await;
        assert!(!shown.stdout.contains("will override"), "{shown:?}");

        let command =
            "policy --inbox public.inbox --retention 2d --removal-delay 1h --on-expiry drop";
        let status = run(&scenario, "status", &variables).await.stdout;
        assert!(status.contains(&format!("`inboxd {command}`")), "{status}");
        run(&scenario, command, &variables).await.success();
        let status = run(&scenario, "status --inbox=inbox", &variables).await;
        assert!(!status.stdout.contains(IGNORED), "{status:?}");
    }
}

#[tokio::test]
async fn another_condition_replaces_no_stored_one_and_loses_no_row_that_it_matches() {
    let stored = "--keep-while=topic = 'open'";
    let flags = ["--retention=1d", "--removal-delay=0s", "--ahead=1", stored];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.ok(&["init", "--inbox=mail", "--ahead=1"]).await;
    let variables = [("INBOXD_KEEP_WHILE", "topic = 'test'")];
    for _ in 0..3 {
        scenario.skip_days(1);
        run(&scenario, "run", &variables).await;
    }

    assert_eq!(
        scenario
            .app
            .value::<i64>("select count(*) from inbox")
            .await,
        1
    );
    let condition = async |inbox| policy(&scenario, inbox).await["keep_while"].take();
    assert_eq!(condition("inbox").await, "topic = 'open'");
    assert_eq!(condition("mail").await, "topic = 'test'");
}

#[tokio::test]
async fn a_section_outranks_a_shorter_variable_without_a_warning() {
    let scenario = Scenario::inbox().await;
    for retention in ["90", "30"] {
        let section = format!("[[inbox]]\ntable = 'mail'\nretention = '{retention}d'");
        let init = scenario.inboxd(&["init"]).env("INBOXD_RETENTION", "7d");
        let output = init.config(&section).run().await.success();
        assert!(!output.stdout.contains(IGNORED), "{output:?}");
        let stored = policy(&scenario, "mail").await;
        assert_eq!(stored["retention"], format!("{retention}days"));
    }
}

#[tokio::test]
async fn one_of_several_inboxes_inherits_more_than_the_variable_keeps() {
    let scenario = Scenario::inbox().await;
    let init = ["init", "--inbox=mail", "--retention=90d"];
    scenario.ok(&init).await;
    scenario.app.execute("drop table mail").await;
    run(&scenario, "init --inbox=mail", WEEK).await;
    assert_eq!(policy(&scenario, "mail").await["retention"], "90days");
}

#[tokio::test]
async fn the_only_inbox_a_new_one_and_the_one_of_inboxd_table_follow_the_variable() {
    let scenario = Scenario::inbox_with(&["--retention=90d"]).await;
    let retention = async |inbox| policy(&scenario, inbox).await["retention"].take();
    run(&scenario, "run", WEEK).await;
    assert_eq!(retention("inbox").await, "7days");

    run(
        &scenario,
        "init --inbox=mail",
        &[("INBOXD_RETENTION", "2d")],
    )
    .await;
    assert_eq!(retention("mail").await, "2days");

    let for_one = [("INBOXD_TABLE", "inbox"), ("INBOXD_RETENTION", "3d")];
    run(&scenario, "run", &for_one).await;
    assert_eq!(retention("inbox").await, "3days");

    run(&scenario, "run", WEEK).await;
    assert_eq!(retention("mail").await, "7days");
}

#[tokio::test]
async fn the_remedy_names_one_inbox_and_the_section_that_ends_the_warning() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let init = [
        "init",
        "--inbox=\"Audit\"",
        "--ahead=1",
        "--retention=90d",
        "--removal-delay=3d",
        "--on-expiry=keep",
        "--keep-while=\"topic\" = 'open'",
    ];
    scenario.ok(&init).await;
    let status = async |config: &str| {
        let program = scenario
            .inboxd(&["status", "--json", "--inbox=\"Audit\""])
            .env("INBOXD_RETENTION", "14d")
            .env("INBOXD_REMOVAL_DELAY", "1d")
            .env("INBOXD_ON_EXPIRY", "drop")
            .env("INBOXD_KEEP_WHILE", "false");
        let status = program.config(config).run().await.json();
        status.pointer("/databases/shop").unwrap_or(&status).clone()
    };

    let named = "[databases.shop]\nvariable = 'DATABASE_URL'\n";
    for (config, header) in [("", "[[inbox]]"), (named, "[[databases.shop.inbox]]")] {
        let warning = status(config).await;
        let remedy = warning["problems"][0]["remedy"].as_str().unwrap();
        assert!(!remedy.contains("--all"), "{remedy}");

        let quoted = remedy.split('`').skip(1).step_by(2);
        let section = Vec::from_iter(quoted.filter(|text| !text.starts_with("inboxd ")));
        assert_eq!(section[0], header);
        let cured = status(&format!("{config}{}", section.join("\n"))).await;
        assert_eq!(cured["status"], "healthy", "{cured}");
        assert_eq!(cured["inboxes"][0]["pending_change"], Value::Null);
    }
}
