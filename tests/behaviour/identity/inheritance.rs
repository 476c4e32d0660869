//! An adopted table inherits the policy of the dropped or renamed inbox whose name it has.

use super::*;
use crate::{adopt::TABLE, health::damaged_indexes::after_first_repair, support::scenario::insert};

/// An ordinary table with a row, in place of an inbox with this mode. Returns the former policy.
async fn recreated(mode: &str) -> (Scenario, Value) {
    let flags = [
        mode,
        "--retention=30d",
        "--ahead=1",
        "--keep-while=topic = 'open'",
    ];
    let scenario = Scenario::inbox_with(&flags).await;
    let policy = policy_of(&scenario, "inbox").await;
    let recreate = format!("drop table inbox; {TABLE}; {}", insert(1));
    scenario.app.execute(&recreate).await;
    (scenario, policy)
}

#[tokio::test]
async fn an_adoption_inherits_and_names_the_policy_of_a_dropped_inbox() {
    for mode in MODES {
        let (scenario, policy) = recreated(mode).await;
        let explanation = adopt(&scenario, "inbox").await;
        for part in [
            "former policy of public.inbox",
            "--retention 30d",
            "--keep-while",
        ] {
            assert!(explanation.contains(part), "{explanation}");
        }
        assert_eq!(policy_of(&scenario, "inbox").await, policy);
        assert_eq!(attempt(&scenario.app, "table inboxd.inboxes").await, Ok(1));

        // The condition is in force.
        scenario.follow_remedy().await;
        scenario
            .app
            .execute("update inbox set topic = 'open'")
            .await;
        scenario
            .ok(&["policy", "--retention=1d", "--removal-delay=0s"])
            .await;
        endure_days(&scenario, 4).await;
        assert!(scenario.is_attached("inbox_adopted").await);
        scenario
            .app
            .execute("update inbox set topic = 'done'")
            .await;
        endure_days(&scenario, 1).await;
        assert!(!scenario.exists("inbox_adopted").await);
    }
}

#[tokio::test]
async fn an_adoption_reports_that_the_messages_of_a_dropped_inbox_are_gone() {
    let (scenario, _) = recreated(GUARDED).await;
    let explanation = adopt(&scenario, "inbox").await;
    assert!(explanation.contains("deduplication gap"), "{explanation}");
    let loss = "inbox: the messages of Mon 1 Mar are gone";
    assert_eq!(scenario.problems().await, [loss]);

    scenario.follow_remedy().await;
    scenario.run().await;
    let gaps = scenario.events("exposure").await;
    assert_eq!(gaps.len(), 1, "{gaps:?}");
    let gap = gaps[0].to_string();
    assert!(gap.contains("between 2027-03-01 12:"), "{gap}");
    assert!(gap.contains("the former inbox was dropped"), "{gap}");
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn each_day_of_a_dropped_inbox_is_lost_until_it_is_acknowledged_or_expires() {
    for (mode, days) in [
        (GUARDED, "Mon 1 Mar and 1 more day"),
        (UUIDV7, "Sun 28 Feb and 2 more days"),
    ] {
        let scenario = Scenario::inbox_with(&[mode, "--retention=2d", "--ahead=1"]).await;
        scenario.live_days(1).await;
        let recreate = format!("drop table inbox; {TABLE}");
        scenario.app.execute(&recreate).await;
        let adopt = scenario.inboxd(&["adopt", "--inbox=inbox", "--yes", mode]);
        adopt.without_test_defaults().run().await.success();
        let loss = format!("inbox: the messages of {days} are gone");
        assert_eq!(scenario.problems().await, [loss], "{mode}");
        assert_takes_message(&scenario, "inbox", 1).await;

        scenario.ok(&["acknowledge", "2027-03-01"]).await;
        endure_days(&scenario, 1).await;
        let loss = "inbox: the messages of Tue 2 Mar are gone";
        assert_eq!(scenario.problems().await, [loss], "{mode}");
        endure_days(&scenario, 3).await;
        assert_eq!(scenario.problems().await, [""; 0], "{mode}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_without_comments_is_adopted_with_a_gap_only_if_it_has_lost_unexpired_messages() {
    for (lost_day, has_gap) in [("03_01", false), ("03_02", true), ("03_04", false)] {
        let scenario = with_expired_day(GUARDED).await;
        let strip = "delete from pg_description
            where description like '%Managed by inboxd%' and classoid = 'pg_class'::regclass";
        scenario.admin.execute(strip).await;
        let loss = format!("drop table inboxd_partitions.inbox_2027_{lost_day}");
        scenario.app.execute(&loss).await;

        adopt(&scenario, "inbox").await;
        if has_gap {
            scenario.follow_remedy().await;
            scenario.run().await;
        }
        assert_eq!(scenario.problems().await, [""; 0], "{lost_day}");
        let gaps = format!("{:?}", scenario.events("exposure").await);
        let is_reported = gaps.contains("the former inbox was dropped");
        assert_eq!(is_reported, has_gap, "{lost_day}: {gaps}");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_failed_test_of_a_dropped_inbox_neither_hides_the_drop_nor_blames_the_new_table() {
    let scenario = after_first_repair(&[]).await;
    let recreate = format!("drop table inbox; {TABLE}");
    scenario.app.execute(&recreate).await;
    // A superuser sends no test insert, which would end the old gap.
    let adopt = ["adopt", "--yes", "--watch=0s", "--inbox=inbox"];
    let output = scenario.inboxd_as("postgres", &adopt).run().await;
    assert!(!output.stdout.contains("not recognised"), "{output:?}");

    scenario.follow_remedy().await;
    scenario
        .inboxd_as("postgres", &["run"])
        .run()
        .await
        .success();
    let gaps = format!("{:?}", scenario.events("exposure").await);
    for cause in ["accepted as new", "the former inbox was dropped"] {
        assert!(gaps.contains(cause), "{gaps}");
    }
}

#[tokio::test]
async fn a_condition_that_somebody_has_written_into_the_record_is_not_inherited() {
    let (scenario, _) = recreated(GUARDED).await;
    let forge = r#"update inboxd.inboxes
        set policy = jsonb_set(policy, '{policy,keep_while}', '"false"')"#;
    scenario.app.execute(forge).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes"];
    scenario
        .inboxd(&adopt)
        .run()
        .await
        .fails(1, "Add --keep-while");

    // The operator's own settings come first.
    scenario
        .ok(&[&adopt[..], &["--keep-while=", "--retention=9d"]].concat())
        .await;
    let policy = policy_of(&scenario, "inbox").await;
    assert_eq!(policy["keep_while"], Value::Null);
    assert_eq!(policy["retention"], "9days");
}

#[tokio::test]
async fn a_table_with_the_name_of_a_renamed_inbox_inherits_its_policy_and_leaves_its_record() {
    let consequence = "The inbox public.inbox_old was named public.inbox. Messages that are only \
        in that table will be accepted again";
    for has_run_after_rename in [true, false] {
        let flags = ["--retention=30d", "--ahead=1", "--keep-while=topic = 'a'"];
        let scenario = Scenario::inbox_with(&flags).await;
        let rename = "alter table inbox rename to inbox_old";
        scenario.app.execute(rename).await;
        if has_run_after_rename {
            scenario.run().await;
        }
        scenario.app.execute(TABLE).await;

        // The tests give these commands a variable with a retention of 7 days.
        let dry_run = scenario.ok(&["adopt", "--inbox=inbox", "--dry-run"]).await;
        let adoption = scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
        let history = scenario.ok(&["history", "--json"]).await;
        for text in [dry_run.stdout, adoption.stderr, history.stdout] {
            assert!(text.contains(consequence), "{text}");
        }

        scenario.live_days(1).await;
        for inbox in ["inbox", "inbox_old"] {
            let policy = policy_of(&scenario, inbox).await;
            assert_eq!(policy["retention"], "30days");
            assert_eq!(policy["keep_while"], "topic = 'a'");
            assert_takes_message(&scenario, inbox, 1).await;
        }
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn neither_a_variable_nor_a_dropped_namesake_shortens_the_policy_of_a_copy() {
    let scenario = Scenario::inbox_with(&["--retention=90d", "--ahead=1"]).await;
    let short = ["init", "--inbox=mail", "--retention=2d", "--ahead=1"];
    scenario.ok(&short).await;
    scenario.app.execute("drop table mail").await;
    let dump = scenario.app.schema(&["--table=inbox"]).await;

    for copy in ["mail", "orders"] {
        let dump = dump.replace("public.inbox", &format!("public.{copy}"));
        let dump = dump.replace("inbox_pkey", &format!("{copy}_pkey"));
        scenario.app.psql(&dump).await.unwrap();
        let adopt = scenario.inboxd(&["adopt", "--yes", "--inbox", copy]);
        adopt.env("INBOXD_RETENTION", "7d").run().await;
        assert_eq!(policy_of(&scenario, copy).await["retention"], "90days");
    }
}
