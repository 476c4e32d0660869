//! A new inbox works, whatever a dropped one of the same name has left.

use crate::{
    adopt::TABLE,
    support::scenario::{GUARDED, Scenario, UUIDV7, attempt, insert, insert_id, later_message_id},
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
