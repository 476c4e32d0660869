//! A command changes only the inbox that was meant, and no policy changes or vanishes unseen.

use serde_json::Value;

use crate::support::{Output, scenario::Scenario, succeeded};

/// The commands that change what a table is.
const NEED_THE_FLAG: [&str; 5] = [
    "adopt --yes --retention=2d",
    "adopt --dry-run",
    "adopt --undo",
    "adopt --undo --cancel",
    "unmanage",
];

/// The other commands that change one inbox, and their exit codes if that inbox is healthy.
const TAKE_THE_ONLY_INBOX: [(&str, i32); 9] = [
    ("policy --retention=30d", 0),
    ("hold 2027-03-01", 0),
    ("release 2027-03-01", 0),
    ("acknowledge 2027-03-01", 1),
    ("acknowledge --clock", 1),
    ("acknowledge --doubled", 1),
    ("acknowledge --policy", 1),
    ("acknowledge --index=other", 1),
    ("acknowledge --publication=other", 1),
];

async fn run(scenario: &Scenario, line: &str, variables: &[(&str, &str)]) -> Output {
    let arguments = Vec::from_iter(line.split(' '));
    let mut program = scenario.inboxd(&arguments).without_test_defaults();
    for (name, value) in variables {
        program = program.env(name, value);
    }
    program.run().await
}

async fn policy(scenario: &Scenario, inbox: &str) -> Value {
    let output = scenario.ok(&["policy", "--json", "--inbox", inbox]).await;
    output.json()[0].take()
}

#[tokio::test]
async fn a_command_without_the_flag_chooses_an_inbox_only_if_there_is_no_choice() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    let state = async || {
        let events = "select count(*) from inboxd.events";
        let events: i64 = scenario.admin.value(events).await;
        (events, scenario.admin.schema(&[]).await)
    };
    let named = [("INBOXD_TABLE", "inbox")];
    for (change, variables, has_choice) in [
        ("", &[][..], false),
        ("", &named, false),
        ("inboxd init --inbox other --ahead 1", &[], true),
        ("", &named, true),
        ("psql $DATABASE_URL -c 'drop table other'", &[], true),
    ] {
        succeeded(scenario.shell(change, &[]).await);
        let before = state().await;
        for line in NEED_THE_FLAG {
            run(&scenario, line, variables).await.fails(2, "--inbox");
        }
        assert_eq!(state().await, before);

        for (line, code) in TAKE_THE_ONLY_INBOX {
            let output = run(&scenario, line, variables).await;
            if has_choice {
                output.fails(1, "--inbox: public.inbox, public.other");
            } else {
                assert_eq!(output.code, Some(code), "{output:?}");
                assert!(!output.stderr.contains("--inbox"), "{output:?}");
            }
        }
        assert_eq!(state().await == before, has_choice);
    }

    // A missing table has no policy to restore, and is no longer a choice afterwards.
    let unmanaged = scenario.ok(&["unmanage", "--inbox=other"]).await.stdout;
    assert!(!unmanaged.contains("inboxd adopt"), "{unmanaged}");
    scenario.ok(&["policy", "--retention=40d"]).await;
}

#[tokio::test]
async fn the_variables_of_one_table_are_not_carried_to_another() {
    let scenario = Scenario::inbox_with(&["--retention=90d"]).await;
    let table = "create table legacy (id text primary key)";
    scenario.app.execute(table).await;
    let variables = [("INBOXD_TABLE", "clicks"), ("INBOXD_RETENTION", "2d")];
    for (line, inbox, retention) in [
        ("run --inbox=inbox", "inbox", "90days"),
        ("init --inbox=inbox", "inbox", "90days"),
        ("init --inbox=new", "new", "7days"),
        ("adopt --yes --inbox=legacy", "legacy", "7days"),
        ("init --inbox=public.clicks", "clicks", "2days"),
        ("run", "clicks", "2days"),
    ] {
        let log = run(&scenario, line, &variables).await.success().stderr;
        assert_eq!(log.contains("are left out"), inbox != "clicks", "{log}");
        assert_eq!(policy(&scenario, inbox).await["retention"], retention);
    }

    // Without INBOXD_TABLE, they follow the flag.
    run(&scenario, "run --inbox=new", &[("INBOXD_RETENTION", "99d")])
        .await
        .success();
    assert_eq!(policy(&scenario, "new").await["retention"], "99days");
    assert_eq!(policy(&scenario, "inbox").await["retention"], "90days");
}

#[tokio::test]
async fn init_and_adopt_warn_if_the_configuration_will_override_one_of_their_flags() {
    let scenario = Scenario::empty().await;
    let table = "create table legacy (id text primary key)";
    scenario.app.execute(table).await;
    let warning = "will override this policy: retention changes from 90 days to 14 days";
    for (line, is_overridden) in [
        ("adopt --inbox=legacy --dry-run --retention=90d", true),
        ("init --dry-run --retention=90d", true),
        ("init --ahead=1", false),
        ("init --retention=14d", false),
        ("init --retention=90d", true),
        // The variable does not shorten the retention of one of several inboxes.
        ("adopt --inbox=legacy --dry-run --retention=90d", false),
        ("adopt --inbox=legacy --yes --retention=90d", false),
    ] {
        let output = run(&scenario, line, &[("INBOXD_RETENTION", "14d")]).await;
        let log = output.success().stderr;
        assert_eq!(log.contains("will override"), is_overridden, "{line}");
        assert_eq!(log.contains(warning), is_overridden, "{line}: {log}");
    }

    let init = scenario.inboxd(&["init", "--retention=90d"]);
    let section = "[[inbox]]\ntable = 'legacy'\nretention = '14d'";
    let log = init.config(section).run().await.success().stderr;
    assert!(
        log.contains(warning) && !log.contains("public.inbox"),
        "{log}"
    );
}

#[tokio::test]
async fn the_command_that_unmanage_prints_and_records_restores_the_whole_policy() {
    let unusual = [
        "--retention=1M",
        "--ahead=2",
        "--removal-delay=36h",
        "--on-expiry=keep",
        "--consumer-roles=app",
        "--partition-schema=days",
        r#"--keep-while=-1 < 0 and "topic" <> 'it''s $done'"#,
    ];
    let variables = [("INBOXD_REMOVAL_DELAY", "0s"), ("INBOXD_ON_EXPIRY", "keep")];
    for flags in [&unusual[..], &["--partition-by=message_id"]] {
        let scenario = Scenario::inbox_with(flags).await;
        let before = policy(&scenario, "inbox").await;

        let text = scenario.ok(&["unmanage", "--inbox=inbox"]).await.stdout;
        let command = text.split('`').nth(1).unwrap();
        let event = scenario.events("command").await.pop().unwrap();
        assert!(event["description"].as_str().unwrap().contains(command));

        let confirmed = format!("echo yes | {command}");
        succeeded(scenario.shell(&confirmed, &variables).await);
        assert_eq!(policy(&scenario, "inbox").await, before);
        assert_eq!(scenario.deliver(1).await, Ok(0));
    }
}

#[tokio::test]
async fn the_refusals_of_unmanage_and_the_undo_print_commands_that_name_the_database() {
    let scenario = Scenario::inbox().await;
    let run = async |line: &str| {
        let arguments = Vec::from_iter(line.split(' '));
        let program = scenario.inboxd(&arguments);
        let config = "databases.a.variable = 'DATABASE_URL'\ndatabases.b.variable = 'OTHER_URL'";
        program.config(config).run().await
    };
    let undo = "--database=a adopt --undo --inbox=inbox";
    let unmanage = "--database=a unmanage --inbox=inbox";
    for (obstacle, refused) in [
        ("hold 2027-03-01", unmanage),
        ("hold 2027-03-01", undo),
        ("pause --for=1h", undo),
    ] {
        run(&format!("--database=a {obstacle}")).await.success();
        let refusal = run(refused).await.stderr;
        let remedy = refusal.split('`').nth(1).unwrap();
        run(remedy.trim_start_matches("inboxd ")).await.success();
    }
    run(unmanage).await.success();
}
