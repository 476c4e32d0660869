//! Saved rows last as long as their partition, and count as a part of it.

use super::*;
use crate::support::{
    docs::{scripts, section},
    succeeded,
};

const LOST: &str = "inbox: the saved rows of Mon 1 Mar are gone";

/// An inbox whose first day is held, and has saved message 1.
async fn with_saved_row(mode: &str) -> Scenario {
    let scenario = second_day(mode).await;
    scenario.ok(HOLD).await;
    scenario.app.execute(&delete(1)).await;
    scenario
}

#[tokio::test]
async fn saved_rows_outlast_a_release_and_the_next_hold_adds_to_them() {
    let scenario = with_saved_row(GUARDED).await;
    scenario.ok(RELEASE).await;
    scenario.ok(HOLD).await;
    assert_eq!(saved(&scenario).await, [1]);

    // The release waits for no transaction, and the saving stops at once.
    let writer = format!("update {FIRST_PARTITION} set topic = topic where false");
    let writer = scenario.open_transaction(&writer).await;
    scenario.ok(RELEASE).await;
    assert_eq!(scenario.deliver(2).await, Ok(0));
    commit(writer).await;
    scenario.run().await;
    assert_eq!(objects_of_holds(&scenario).await, ["inbox_held_20270301"]);

    scenario.ok(HOLD).await;
    assert_eq!(scenario.deliver(3).await, Ok(0));
    assert_eq!(saved(&scenario).await, [1, 3]);
}

#[tokio::test]
async fn saved_rows_are_kept_if_their_partition_is() {
    let keep = "alter table inbox_2027_03_01 rename to evidence";
    for (change, policy) in [("", "--on-expiry=keep"), (keep, "--on-expiry=drop")] {
        let scenario = with_saved_row(GUARDED).await;
        scenario.app.execute(change).await;
        scenario.ok(&["policy", "--all", policy]).await;
        scenario.ok(RELEASE).await;
        scenario.live_days(2).await;

        assert_eq!(saved(&scenario).await, [1]);
        assert_eq!(objects_of_holds(&scenario).await, ["inbox_held_20270301"]);
        let is_ordinary = format!(
            "select obj_description('{SAVED}'::regclass) is null
               and not exists (select from pg_trigger where tgrelid = '{SAVED}'::regclass)"
        );
        assert!(scenario.app.value::<bool>(&is_ordinary).await);
    }
}

#[tokio::test]
async fn emptied_or_dropped_saved_rows_are_a_loss_during_the_hold_and_none_after_it() {
    let scenario = with_saved_row(GUARDED).await;
    let accidents = [
        format!("truncate {SAVED}"),
        format!("delete from {SAVED}"),
        format!("drop table {SAVED} cascade"),
    ];
    for accident in &accidents {
        scenario.app.execute(accident).await;
        assert!(scenario.problems().await.contains(&LOST.into()));
        // A run creates the table again, which must not end the report.
        scenario.inboxd(&["run"]).run().await;
        assert_eq!(scenario.problems().await, [LOST], "{accident}");
        scenario.follow_remedy().await;
        assert_eq!(scenario.problems().await, [""; 0], "{accident}");
    }
    assert_eq!(scenario.deliver(2).await, Ok(0));
    assert_eq!(saved(&scenario).await, [2]);

    // The loss can also be acknowledged before a run.
    scenario.app.execute(&accidents[2]).await;
    scenario.follow_remedy().await;
    scenario.run().await;
    assert_eq!(scenario.deliver(3).await, Ok(0));

    scenario.ok(RELEASE).await;
    for accident in &accidents {
        scenario.app.execute(accident).await;
        assert_eq!(scenario.problems().await, [""; 0], "{accident}");
    }
    scenario.ok(HOLD).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
async fn saved_rows_that_somebody_has_renamed_are_theirs() {
    for order in [
        &["release", "take"][..],
        &["take", "release"],
        &["run", "take", "release"],
    ] {
        let scenario = with_saved_row(GUARDED).await;
        let rename = format!("alter table {SAVED} rename to evidence");
        scenario.app.execute(&rename).await;
        let take = "create role auditor; alter table inboxd_partitions.evidence owner to auditor";
        for step in order {
            match *step {
                "take" => scenario.admin.execute(take).await,
                "release" => drop(scenario.ok(RELEASE).await),
                _ => drop(scenario.run().await),
            }
        }
        assert_eq!(scenario.deliver(2).await, Ok(0));

        scenario.live_days(2).await;
        assert!(!scenario.exists(FIRST_PARTITION).await);
        assert_eq!(scenario.problems().await, [""; 0]);
        let saved = saved_in(&scenario.admin, "inboxd_partitions.evidence").await;
        assert_eq!(saved, [1], "{order:?}");
        let warnings = scenario.events("repair").await;
        assert_eq!(warnings.len(), usize::from(order[0] == "run"));
    }
}

#[tokio::test]
async fn saved_rows_count_towards_the_size_of_their_partition_and_inbox() {
    let scenario = second_day(GUARDED).await;
    scenario.ok(HOLD).await;
    let sizes = async || {
        let status = scenario.inboxd(&["status", "--json"]).run().await.json();
        let inbox = &status["inboxes"][0];
        [inbox, &inbox["partitions"][0]].map(|it| it["bytes"].as_i64().unwrap())
    };

    let before = sizes().await;
    let fill = format!(
        "insert into {SAVED} (saved_row)
         select to_json(repeat('x', 1000)) from generate_series(1, 200)"
    );
    scenario.app.execute(&fill).await;
    for (before, after) in before.into_iter().zip(sizes().await) {
        assert!(after - before >= 200_000, "{before} {after}");
    }
}

#[tokio::test]
async fn a_forgotten_message_loses_its_saved_copies_and_no_other_message_does() {
    let scenario = Scenario::empty().await;
    let table =
        r#"create table inbox (consumer int, id text, payload json, unique (consumer, id))"#;
    scenario.app.execute(table).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes", "--retention=7d"];
    scenario.ok(&adopt).await;
    let deliver = r#"insert into inbox
        select *, '{"id": "a", "text": "\u0000 \ud800"}'
        from (values (1, e'\\u0000\x01'), (2, e'\\u0000\x01'), (1, ''), (1, 'a')) as message
        on conflict do nothing"#;
    let days = [FIRST_DAY, "2027-03-02"];
    for day in days {
        scenario.app.execute(deliver).await;
        scenario.live_days(1).await;
        scenario.ok(&["hold", day]).await;
    }
    scenario.app.execute(deliver).await;

    let forget = ["message", "1", "\\u0000\x01", "--forget", "--reason=test"];
    for day in days {
        let refusal = scenario.inboxd(&forget).run().await;
        refusal.fails(1, "has a retention hold");
        scenario.ok(&["release", day]).await;
    }
    scenario.ok(&forget).await;
    for table in [SAVED, "inbox_held_20270302"] {
        let copies = attempt(&scenario.app, &format!("table {table}")).await;
        assert_eq!(copies, Ok(3));
    }
    assert_eq!(attempt(&scenario.app, deliver).await, Ok(1));
    scenario.ok(&["hold", FIRST_DAY]).await;
    assert_eq!(scenario.problems().await, [""; 0]);
}

#[tokio::test]
#[ignore = "slow"]
async fn an_undo_and_an_unmanage_name_the_saved_rows_that_they_leave() {
    let unmanage = &["unmanage", "--inbox=inbox"][..];
    let undo = &["adopt", "--inbox=inbox", "--undo", "--yes"][..];
    for (mode, before, command) in [
        (GUARDED, "", undo),
        (GUARDED, "", unmanage),
        (GUARDED, "drop table inbox", unmanage),
        (UUIDV7, "drop table inbox", unmanage),
    ] {
        let scenario = with_saved_row(mode).await;
        scenario.ok(&["hold", "2027-03-02"]).await;
        for day in [FIRST_DAY, "2027-03-02"] {
            scenario.ok(&["release", day]).await;
        }

        scenario.app.execute(before).await;
        let text = scenario.ok(command).await.stdout;
        let mut left = objects_of_holds(&scenario).await;
        left.sort();
        assert_eq!(left, ["inbox_held_20270301", "inbox_held_20270302"]);
        assert!(left.iter().all(|table| text.contains(table)), "{text}");
        assert_eq!(saved(&scenario).await, [1]);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn partitions_that_are_shorter_than_a_day_share_saved_rows_that_go_with_the_last() {
    let scenario = Scenario::empty().await;
    let [start, evening, end] = ["01a3fe630800", "01a4023fcd00", "01a403896400"]
        .map(|time| format!("'{time}00000000000000000000'"));
    let table = format!(
        "create table inbox (message_id uuid primary key, topic text)
           partition by range (message_id);
         create table early partition of inbox for values from ({start}) to ({evening});
         create table late partition of inbox for values from ({evening}) to ({end})"
    );
    scenario.app.execute(&table).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes", "--keep-while=true"];
    scenario.ok(&[&adopt[..], &SHORT].concat()).await;
    for number in [1, 2] {
        assert_eq!(scenario.deliver(number).await, Ok(1));
    }
    scenario.ok(HOLD).await;
    scenario.app.execute(&delete(1)).await;
    scenario.ok(RELEASE).await;

    scenario.skip_days(3);
    scenario.inboxd(&["run"]).run().await;
    assert!(!scenario.exists("late").await);
    assert_eq!(saved(&scenario).await, [1]);
    scenario.app.execute(&delete(2)).await;
    scenario.run().await;
    assert_eq!(objects_of_holds(&scenario).await, [""; 0]);
}

#[tokio::test]
async fn the_documented_export_has_each_row_of_a_held_day_once() {
    let scenario = second_day(GUARDED).await;
    let heading = "Keeping a partition beyond the retention period";
    let [hold, export] = scripts("archiving.md", heading).try_into().unwrap();
    let follow = async |script: &str| {
        let script = script
            .replace("2026-12-22", FIRST_DAY)
            .replace("2026_12_22", "2027_03_01")
            .replace("20261222", "20270301");
        succeeded(scenario.shell(&script, &[]).await)
    };
    let rows = format!("select array(select to_json(day)::text from {FIRST_PARTITION} as day)");
    let expected: Vec<String> = scenario.app.value(&rows).await;

    follow(&hold).await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    scenario.app.execute(&delete(2)).await;
    let exported = follow(&format!("{export}\nsort *.jsonl")).await;
    assert_eq!(Vec::from_iter(exported.lines()), expected);

    // The first query finds the message that has moved, and none of another date.
    assert_eq!(scenario.deliver(4).await, Ok(1));
    let section = section("archiving.md", heading);
    let query = section.split("```").find_map(|it| it.strip_prefix("sql\n"));
    let query = query.unwrap().replace("2026-12-22", FIRST_DAY);
    let query = query.replace("2026-12-23", "2027-03-02");
    assert_eq!(attempt(&scenario.app, &query).await, Ok(2));
}
