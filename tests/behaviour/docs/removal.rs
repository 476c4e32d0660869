//! The steps for removing an inbox, as `docs/removing.md` prints them.

use crate::support::{
    docs::scripts,
    scenario::{FIRST_DAY, FIRST_PARTITION, Scenario, UUIDV7, attempt, insert},
    succeeded,
};

/// The script that removes one inbox, and the one that removes inboxd's schemas.
fn steps() -> [String; 2] {
    ["Removing an inbox", "Uninstalling inboxd"]
        .map(|heading| scripts("removing.md", heading).remove(0))
}

#[tokio::test]
async fn the_steps_leave_no_object_with_the_name_of_an_inbox_and_then_nothing_of_inboxd() {
    let [remove_inbox, remove_inboxd] = steps();
    let scenario = Scenario::empty().await;
    let empty = scenario.app.objects().await;
    scenario.ok(&["init", "--inbox=other", "--ahead=1"]).await;
    let insert_into_other = insert(1).replace("into inbox", "into other");
    assert_eq!(attempt(&scenario.app, &insert_into_other).await, Ok(1));

    let table = "create table inbox (message_id uuid primary key, topic text)";
    let table_with_row = format!("{table}; {}", insert(1));
    for (setup, command) in [
        ("", ["init", "--keep-while=topic = 'open'"]),
        (&table_with_row, ["adopt", "--yes"]),
        ("", ["init", UUIDV7]),
    ] {
        scenario.app.execute(setup).await;
        scenario
            .ok(&[command, ["--inbox=inbox", "--ahead=1"]].concat())
            .await;
        let register = "select inboxd.register_consumer('inbox', 'billing')";
        scenario.app.execute(register).await;
        scenario.live_days(2).await;

        succeeded(scenario.shell(&remove_inbox, &[]).await);
        scenario.live_days(1).await;
        let mut left = scenario.app.objects().await;
        left.retain(|name| name == "inbox" || name.starts_with("inbox_"));
        assert_eq!(left, [""; 0]);
        let consumers = "select count(*) from inboxd.consumers";
        assert_eq!(scenario.app.value::<i64>(consumers).await, 0);
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(attempt(&scenario.app, &insert_into_other).await, Ok(0));
    }

    let before = scenario.app.objects().await;
    let too_early = scenario.shell(&remove_inboxd, &[]).await;
    assert!(!too_early.status.success());
    assert_eq!(scenario.app.objects().await, before);

    let remove_other = remove_inbox.replace("public.inbox", "public.other");
    succeeded(scenario.shell(&remove_other, &[]).await);
    succeeded(scenario.shell(&remove_inboxd, &[]).await);
    assert_eq!(scenario.app.objects().await, empty);
}

#[tokio::test]
async fn a_hold_stops_the_steps_before_any_change() {
    let scenario = Scenario::inbox_with(&["--ahead=1"]).await;
    scenario.ok(&["hold", FIRST_DAY]).await;
    // The schema includes the comments that `unmanage` would remove.
    let before = scenario.app.schema(&[]).await;
    let output = scenario.shell(&steps()[0], &[]).await;
    let names_hold = String::from_utf8_lossy(&output.stderr).contains("has a retention hold");
    assert!(!output.status.success() && names_hold, "{output:?}");
    assert_eq!(scenario.app.schema(&[]).await, before);
}

#[tokio::test]
async fn the_steps_spare_a_kept_partition() {
    let [remove_inbox, remove_inboxd] = steps();
    let flags = [
        "--retention=1d",
        "--removal-delay=0s",
        "--on-expiry=keep",
        "--ahead=1",
    ];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.live_days(3).await;

    succeeded(scenario.shell(&remove_inbox, &[]).await);
    assert!(!scenario.exists("inboxd_partitions.inbox_filter").await);
    assert!(!scenario.shell(&remove_inboxd, &[]).await.status.success());
    assert!(!scenario.exists("inboxd.events").await);
    let rows = format!("select count(*) from {FIRST_PARTITION}");
    assert_eq!(scenario.app.value::<i64>(&rows).await, 1);

    let drop_kept = "drop table inbox_2027_03_01, inbox_2027_03_02";
    scenario.app.execute(drop_kept).await;
    succeeded(scenario.shell(&remove_inboxd, &[]).await);
}

#[tokio::test]
async fn the_last_script_can_be_repeated_for_a_further_schema() {
    let [remove_inbox, remove_inboxd] = steps();
    let scenario = Scenario::empty().await;
    scenario.app.execute("create schema billing").await;
    let empty = scenario.app.objects().await;
    let inboxes = ["public.inbox", "billing.inbox"];
    for inbox in inboxes {
        let init = ["init", "--inbox", inbox, "--ahead=1", "--keep-while=false"];
        scenario.ok(&init).await;
    }
    for inbox in inboxes {
        let script = remove_inbox.replace("public.inbox", inbox);
        succeeded(scenario.shell(&script, &[]).await);
    }
    for schema in ["inboxd_partitions", "inboxd_partitions_billing"] {
        let script = remove_inboxd.replace("inboxd_partitions", schema);
        succeeded(scenario.shell(&script, &[]).await);
    }
    assert_eq!(scenario.app.objects().await, empty);
}
