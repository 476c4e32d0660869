//! A new inbox works, whatever a dropped one of the same name has left.

use crate::{
    adopt::TABLE,
    support::{
        scenario::{GUARDED, Scenario, UUIDV7, attempt, insert, insert_id, later_message_id},
        succeeded,
    },
};

/// Creates the inbox with `init` or `adopt`, and accepts the loss of a dropped one's messages.
async fn create(scenario: &Scenario, (command, mode): (&str, &str)) {
    let mut arguments = vec![command, mode, "--inbox=inbox"];
    if command == "adopt" {
        let table = format!("{TABLE}; {}", insert(1));
        scenario.app.execute(&table).await;
        arguments.push("--yes");
    }
    scenario.inboxd(&arguments).run().await;

    let status = scenario.inboxd(&["status", "--json"]).run().await.json();
    if status["problems"][0]["kind"] == "lost_partition" {
        scenario.follow_remedy().await;
    }
}

/// Lets days pass, after which the inbox must be healthy, and take a new message once.
async fn assert_works_after(scenario: &Scenario, inbox: &str, days: u32) {
    scenario.live_days(days.into()).await;
    assert_eq!(scenario.problems().await, [""; 0]);
    let insert = insert_id(later_message_id(days, 2)).replace("inbox", inbox);
    assert_eq!(attempt(&scenario.app, &insert).await, Ok(1));
    assert_eq!(attempt(&scenario.app, &insert).await, Ok(0));
}

#[tokio::test]
async fn a_uuidv7_inbox_does_not_take_the_guard_of_a_dropped_inbox() {
    let scenario = Scenario::inbox().await;
    scenario.app.execute("drop table inbox").await;
    create(&scenario, ("init", UUIDV7)).await;
    assert_works_after(&scenario, "inbox", 1).await;
    assert!(scenario.exists("inbox_latest").await, "init drops nothing");
}

#[tokio::test]
#[ignore = "slow"]
async fn each_kind_of_inbox_can_follow_each_kind_of_dropped_inbox() {
    let kinds = [
        ("init", GUARDED),
        ("init", UUIDV7),
        ("adopt", GUARDED),
        ("adopt", UUIDV7),
    ];
    for first in kinds {
        for second in kinds {
            println!("{first:?}, and then {second:?}");
            let scenario = Scenario::empty().await;
            create(&scenario, first).await;
            scenario.app.execute("drop table inbox").await;
            create(&scenario, second).await;
            assert_works_after(&scenario, "inbox", 9).await;
        }
    }
}

#[tokio::test]
async fn a_uuidv7_inbox_in_another_schema_neither_takes_the_guard_nor_prevents_its_cleanup() {
    let scenario = Scenario::inbox().await;
    let migration = "drop table inbox; create schema billing";
    scenario.app.execute(migration).await;
    let init = ["init", "--inbox=billing.inbox", UUIDV7];
    scenario.inboxd(&init).run().await;
    scenario.skip_days(1);
    let run = scenario.inboxd(&["run", "--json"]).run().await;
    assert_eq!(run.failures(), [""; 0]);
    let missing = "inbox: the table does not exist";
    assert_eq!(scenario.problems().await, [missing]);

    scenario.ok(&["unmanage", "--inbox=public.inbox"]).await;
    let mut left = scenario.app.objects().await;
    left.retain(|name| name.starts_with("inbox_") && !name.starts_with("inbox_2027"));
    let in_use = ["inbox_check_ctid", "inbox_note_change", "inbox_pkey"];
    assert_eq!(left, in_use);
    assert_works_after(&scenario, "billing.inbox", 1).await;
}

/// Drops the inbox, and returns what `init` with these flags says about the dropped one.
async fn inheritance_after_drop(scenario: &Scenario, flags: &[&str]) -> Option<String> {
    scenario.app.execute("drop table if exists inbox").await;
    let init = scenario.inboxd(&[&["init"], flags].concat()).run().await;
    assert!(init.stdout.contains("public.inbox"), "{init:?}");
    let mut lines = init.stdout.lines();
    let sentence = lines.find(|line| line.contains("dropped inbox"));
    sentence.map(String::from)
}

#[tokio::test]
async fn init_says_that_it_takes_the_retention_of_a_dropped_inbox() {
    let scenario = Scenario::inbox().await;
    scenario.ok(&["policy", "--retention=2d"]).await;
    let expected = "public.inbox inherits the dropped inbox's retention of 2 days; to use the \
        defaults instead, run `inboxd policy --inbox public.inbox --retention '7 days'`.";

    let dry_run = inheritance_after_drop(&scenario, &["--dry-run"]).await;
    assert_eq!(dry_run, Some(format!("-- {expected}")));
    let init = inheritance_after_drop(&scenario, &[]).await;
    assert_eq!(init.as_deref(), Some(expected));
}

#[tokio::test]
async fn the_command_that_init_prints_resets_every_inherited_setting() {
    let scenario = Scenario::inbox().await;
    let policy = async || scenario.ok(&["policy", "--json"]).await.json();
    let defaults = policy().await;
    let change = [
        "policy",
        "--retention=36h",
        "--ahead=3",
        "--removal-delay=0s",
        "--on-expiry=keep",
        "--keep-while=topic = 'open'\nor false",
    ];
    scenario.ok(&change).await;

    let sentence = inheritance_after_drop(&scenario, &[]).await.unwrap();
    let command = sentence.rsplit('`').nth(1).unwrap();
    succeeded(scenario.shell(command, &[]).await);
    assert_eq!(policy().await, defaults);
}

#[tokio::test]
async fn init_names_no_setting_that_is_a_default_or_that_the_operator_has_given() {
    let scenario = Scenario::inbox_with(&["--partition-schema=days"]).await;
    assert_eq!(inheritance_after_drop(&scenario, &[]).await, None);

    scenario.ok(&["policy", "--retention=2d"]).await;
    for retention in ["--retention=2d", "--retention=7d"] {
        assert_eq!(inheritance_after_drop(&scenario, &[retention]).await, None);
    }
}
