//! A new parent that has taken an inbox's partitions is reported until one `adopt` makes it the
//! inbox.

use super::*;
use crate::{health::damaged_indexes::after_first_repair, support::scenario::insert};

#[tokio::test]
async fn a_new_parent_with_the_name_and_the_recent_partitions_needs_one_adoption() {
    for (mode, options) in [
        (GUARDED, "including all"),
        (UUIDV7, "including all"),
        (GUARDED, ""),
    ] {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "inbox_new", options);
        let swap = format!(
            "{create}; alter table inbox rename to inbox_old; alter table inbox_new rename to inbox"
        );
        scenario.app.execute(&swap).await;
        move_days(&scenario, "03_0[2-9]$", "inbox_old", "inbox").await;
        assert_named(&scenario, "public.inbox").await;

        let explanation = adopt(&scenario, "inbox").await;
        assert!(
            explanation.contains("public.inbox_old stops being an inbox"),
            "{explanation}"
        );
        scenario.live_days(3).await;
        assert_takes_message(&scenario, "inbox", 5).await;
        assert_eq!(scenario.problems().await, [""; 0], "{mode}");
        assert!(
            scenario.is_attached("inbox_2027_03_06").await,
            "the names stay"
        );
        assert!(!scenario.exists("inbox_2027_03_02").await, "days expire");
        assert_eq!(attempt(&scenario.app, "table inbox_old").await, Ok(1));
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_parent_with_all_partitions_is_named_however_late_its_adoption_comes() {
    for (mode, days_without_run) in [(GUARDED, 0), (GUARDED, 3), (UUIDV7, 0), (UUIDV7, 3)] {
        let scenario = with_expired_day(mode).await;
        let create = create_like(mode, "events", "including all");
        scenario.app.execute(&create).await;
        move_days(&scenario, "", "inbox", "events").await;
        scenario.inboxd(&["run"]).run().await;
        scenario.skip_days(days_without_run.into());
        for _ in 0..5 {
            endure_days(&scenario, 1).await;
            assert_named(&scenario, "public.events").await;
        }

        adopt(&scenario, "events").await;
        assert_takes_message(&scenario, "events", 7 + days_without_run).await;
        scenario.live_days(2).await;
        assert_takes_message(&scenario, "events", 9 + days_without_run).await;
        assert_eq!(scenario.problems().await, [""; 0], "{mode}");
    }
}

#[tokio::test]
async fn a_new_parent_keeps_the_messages_the_holds_the_roles_and_the_condition() {
    let scenario = Scenario::empty().await;
    scenario.admin.execute("create role billing login").await;
    let init = [
        "init",
        "--ahead=1",
        "--consumer-roles=billing",
        "--keep-while=topic = 'open'",
    ];
    scenario.ok(&init).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario.ok(&["hold", "2027-03-01"]).await;
    scenario.live_days(1).await;
    let policy = policy_of(&scenario, "inbox").await;
    let create = create_like(GUARDED, "events", "including all");
    scenario.app.execute(&create).await;
    move_days(&scenario, "", "inbox", "events").await;

    adopt(&scenario, "events").await;
    assert_eq!(policy_of(&scenario, "events").await, policy);
    let duplicate = insert(1).replace("inbox", "events");
    assert_eq!(
        attempt(&scenario.admin.as_role("billing"), &duplicate).await,
        Ok(0)
    );
    assert_eq!(scenario.problems().await, [""; 0]);
    scenario.ok(&["release", "2027-03-01"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_parent_takes_over_the_open_gap_of_the_inbox_that_it_replaces() {
    let scenario = after_first_repair(&[]).await;
    let create = create_like(GUARDED, "events", "including all");
    scenario.app.execute(&create).await;
    move_days(&scenario, "", "inbox", "events").await;
    // A superuser sends no test insert, so only the stored gap can show the damaged index.
    let adopt = ["adopt", "--yes", "--inbox=events"];
    let output = scenario.inboxd_as("postgres", &adopt).run().await;
    let problem = "events: duplicates are not recognised";
    assert!(output.stdout.contains(problem), "{output:?}");

    scenario.app.execute("reindex table events").await;
    scenario.run().await;
    let gaps = scenario.events("exposure").await;
    assert!(gaps[0].to_string().contains("accepted as new"), "{gaps:?}");
    assert_eq!(gaps.len(), 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn without_functions_a_new_parent_does_not_replace_an_inbox_with_a_shorter_name() {
    // After three days, the record of `inbox_eu` no longer lists the days that it has lost.
    for days in [0, 3] {
        let flags = [UUIDV7, "--ahead=1", "--retention=1d"];
        let scenario = Scenario::inbox_with(&flags).await;
        let init = [&["init", "--inbox=inbox_eu"], &flags[..]].concat();
        scenario.ok(&init).await;
        let create = create_like(UUIDV7, "events", "including all");
        scenario.app.execute(&create).await;
        move_days(&scenario, "", "inbox_eu", "events").await;
        if days > 0 {
            scenario.inboxd(&["run"]).run().await;
            endure_days(&scenario, days).await;
        }
        let drop_functions = "drop function inbox_check_ctid, inbox_note_change,
            inbox_eu_check_ctid, inbox_eu_note_change cascade";
        scenario.app.execute(drop_functions).await;

        let dry_run = scenario.inboxd(&["adopt", "--dry-run", "--inbox=events"]);
        let plan = dry_run.run().await.stdout;
        let replaced = "public.inbox_eu stops being an inbox";
        assert!(plan.contains(replaced), "{plan}");
    }
}

#[tokio::test]
async fn a_new_parent_ends_no_hold_of_the_inbox_that_it_replaces() {
    let scenario = with_expired_day(GUARDED).await;
    scenario.ok(&["hold", "2027-03-01"]).await;
    let create = create_like(GUARDED, "events", "including all");
    scenario.app.execute(&create).await;
    move_days(&scenario, "03_0[2-9]$", "inbox", "events").await;
    let refused = scenario.inboxd(&["adopt", "--yes", "--inbox=events"]);
    refused.run().await.fails(1, "has a retention hold");

    move_days(&scenario, FIRST_PARTITION, "inbox", "events").await;
    adopt(&scenario, "events").await;
    scenario.live_days(2).await;
    assert!(scenario.is_attached(FIRST_PARTITION).await);
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn a_new_parent_with_another_owner_is_adopted_only_after_the_advised_change() {
    for mode in MODES {
        let scenario = with_expired_day(mode).await;
        let policy = policy_of(&scenario, "inbox").await;
        let create = create_like(mode, "events", "");
        scenario.app.execute(&create).await;
        move_days(&scenario, "", "inbox", "events").await;
        let give_away = "create role dba; grant dba to app; alter table events owner to dba";
        scenario.admin.execute(give_away).await;

        let remedy = "alter table public.events owner to app";
        let refused = scenario.inboxd(&["adopt", "--yes", "--inbox=events"]);
        refused.run().await.fails(1, remedy);
        scenario.admin.execute(remedy).await;
        adopt(&scenario, "events").await;
        assert_eq!(policy_of(&scenario, "events").await, policy);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_new_parent_that_gets_new_names_takes_the_saved_rows_along() {
    let scenario = Scenario::inbox_with(&["--ahead=2"]).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    scenario.live_days(1).await;
    scenario.ok(&["hold", "2027-03-01"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    let create = create_like(GUARDED, "events", "including all");
    scenario.app.execute(&create).await;
    move_days(&scenario, "", "inbox", "events").await;
    // The old parent gets a new day, and so keeps its functions.
    endure_days(&scenario, 1).await;

    adopt(&scenario, "events").await;
    let duplicate = insert(2).replace("inbox", "events");
    assert_eq!(attempt(&scenario.app, &duplicate).await, Ok(0));
    let saved = "table inboxd_partitions.events_held_20270301";
    assert_eq!(attempt(&scenario.app, saved).await, Ok(2));

    scenario.ok(&["release", "2027-03-01"]).await;
    scenario.skip_days(8);
    endure_days(&scenario, 3).await;
    let left = "select from pg_class where relname ~ '_held_'";
    assert_eq!(attempt(&scenario.app, left).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_table_that_takes_all_days_only_after_they_have_passed_is_an_archive() {
    let scenario = with_expired_day(UUIDV7).await;
    scenario.skip_days(5);
    let create = create_like(UUIDV7, "archive", "including all");
    scenario.app.execute(&create).await;
    move_days(&scenario, "", "inbox", "archive").await;
    endure_days(&scenario, 1).await;
    let problems = scenario.problems().await;
    assert!(
        problems.iter().all(|it| !it.contains("archive")),
        "{problems:?}"
    );
}
