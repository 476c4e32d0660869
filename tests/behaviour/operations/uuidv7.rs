//! A UUIDv7 inbox continues the bounds of other tools, reports its losses, shows which ids it
//! accepts, and can be left. The recipes are those that `docs/uuidv7.md` prints.

use uuid::Uuid;

use crate::support::{
    docs::scripts,
    scenario::{
        GUARDED, Scenario, UUIDV7, attempt, insert_id, later_message_id, message_id, refuse_sql,
    },
    succeeded,
};

const TABLE: &str = "create table inbox (message_id uuid primary key, topic text)
    partition by range (message_id)";

const NO_PARTITION: &str = "23514";

/// Runs one of the shell blocks in a section of the page, and returns its output.
async fn follow_recipe(scenario: &Scenario, heading: &str, block: usize) -> String {
    let script = &scripts("uuidv7.md", heading)[block];
    succeeded(scenario.shell(script, &[]).await)
}

/// The lowest UUID of a day in March 2027, plus an offset.
fn bound(day_of_month: i128, offset: i128) -> Uuid {
    let midnight_ms = 1_803_859_200_000 + (day_of_month - 1) * 86_400_000;
    Uuid::from_u128(((midnight_ms << 80) + offset).unsigned_abs())
}

#[tokio::test]
async fn new_partitions_continue_the_bounds_of_other_tools_without_a_gap_or_an_overlap() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(TABLE).await;
    let (lowest_valid, highest, some_hours) = (0x7000_8000 << 48, -1, (12_345_678 << 80) + 99);
    for (number, offset) in [
        (1, lowest_valid),
        (3, highest),
        (5, some_hours),
        (8, lowest_valid),
    ] {
        let (from, to) = (bound(number, offset), bound(number + 1, offset));
        let create = format!(
            "create table theirs_{number} partition of inbox for values from ('{from}') to ('{to}')"
        );
        scenario.app.execute(&create).await;
    }
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario
        .app
        .execute("alter table inbox detach partition theirs_3")
        .await;
    scenario.live_days(2).await;

    assert_eq!(scenario.problems().await, [""; 0]);
    assert!(scenario.is_attached("inbox_2027_03_09").await);
    let loose_ends = "with bounds as (
            select string_to_array(pg_get_expr(relpartbound, oid), '''') as parts from pg_class
            where relispartition and relkind = 'r')
        select count(*) from bounds where parts[4] not in (select parts[2] from bounds)";
    assert_eq!(scenario.app.value::<i64>(loose_ends).await, 1);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_dry_run_refuses_a_last_partition_that_never_ends() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(TABLE).await;
    for end in ["maxvalue".to_owned(), format!("'{}'", Uuid::max())] {
        let create = format!(
            "drop table if exists rest;
             create table rest partition of inbox for values from (minvalue) to ({end})"
        );
        scenario.app.execute(&create).await;
        let dry_run = scenario
            .inboxd(&["adopt", "--inbox=inbox", "--dry-run"])
            .run()
            .await;
        dry_run.fails(1, "public.rest has no upper bound");
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn the_loss_of_all_partitions_and_their_records_is_reported_until_it_is_acknowledged() {
    for (is_restored, retention) in [(false, "2d"), (true, "3d")] {
        // This adoption passes through a state without partitions, which is no loss.
        let scenario = Scenario::empty().await;
        scenario.app.execute(TABLE).await;
        scenario
            .ok(&[
                "adopt",
                "--inbox=inbox",
                "--yes",
                "--retention=2d",
                "--ahead=1",
            ])
            .await;
        assert_eq!(scenario.problems().await, [""; 0]);
        assert_eq!(scenario.deliver(1).await, Ok(1));
        scenario.live_days(1).await;

        let dump = scenario.app.dump(&["--clean", "--table=inbox"]).await;
        scenario
            .app
            .execute("drop schema inboxd, inboxd_partitions cascade")
            .await;
        if is_restored {
            scenario
                .app
                .psql(&format!("\\unset ON_ERROR_STOP\n{dump}"))
                .await
                .unwrap();
        }
        for _ in 0..2 {
            let run = scenario
                .inboxd(&["run", "--json"])
                .env("INBOXD_RETENTION", retention)
                .run()
                .await
                .json();
            assert_eq!(
                run["status"]["problems"][0]["kind"], "lost_partition",
                "{run}"
            );
        }
        assert_eq!(scenario.deliver(1).await, Err(NO_PARTITION.into()));
        let of_today = insert_id(later_message_id(1, 1));
        assert_eq!(attempt(&scenario.app, &of_today).await, Ok(1));

        scenario.follow_remedy().await;
        scenario.run().await;
        assert_eq!(scenario.problems().await, [""; 0]);
    }
}

#[tokio::test]
async fn a_backlog_that_is_too_old_is_explained_and_can_be_processed_with_the_recipe() {
    let flags = [UUIDV7, "--retention=1d", "--ahead=1", "--removal-delay=0s"];
    let scenario = Scenario::inbox_with(&flags).await;
    // The partitions up to 2 March are dropped, and the next two are never created.
    scenario.skip_days(5);
    scenario.run().await;
    assert_eq!(scenario.deliver(2).await, Err(NO_PARTITION.into()));

    let accepted = "accepts ids from Fri 5 Mar 00:00 UTC";
    assert!(scenario.ok(&["status"]).await.stdout.contains(accepted));
    let page = scenario
        .serve()
        .await
        .send("GET", "/inbox?name=inbox")
        .await
        .text()
        .await;
    assert!(page.unwrap().contains(accepted));
    for (days, answer) in [
        (0, "would fail"),
        (5, "as a new message"),
        (9, "would fail"),
    ] {
        let id = later_message_id(days, 2).to_string();
        scenario
            .inboxd(&["message", &id])
            .run()
            .await
            .fails(1, answer);
    }

    follow_recipe(&scenario, "Processing an old backlog", 0).await;
    for days in 0..=5 {
        let insert = insert_id(later_message_id(days, 2));
        assert_eq!(
            attempt(&scenario.app, &format!("{insert}; {insert}")).await,
            Ok(1)
        );
    }
    let of_the_future = insert_id(later_message_id(9, 2));
    assert_eq!(
        attempt(&scenario.app, &of_the_future).await,
        Err(NO_PARTITION.into())
    );
    assert_eq!(scenario.run().await.json()["status"]["status"], "warning");
    follow_recipe(&scenario, "Processing an old backlog", 1).await;
    assert_eq!(scenario.problems().await, [""; 0]);

    for (retention, effect) in [
        (
            "--retention=10d",
            "accepts ids from Wed 3 Mar 00:00 UTC instead of Fri 5 Mar",
        ),
        ("--retention=30d", "still accepts ids only from Wed 3 Mar"),
    ] {
        let change = scenario.ok(&["policy", retention]).await.stdout;
        assert!(change.contains(effect), "{change}");
        let status = &scenario.run().await.json()["status"];
        assert_eq!(
            status["inboxes"][0]["accepts_ids_from"],
            "2027-03-03T00:00:00Z"
        );
    }
}

#[tokio::test]
async fn after_an_outage_that_outlasts_the_retention_the_remedy_lets_the_stalled_message_in() {
    let scenario = Scenario::inbox_with(&[UUIDV7, "--retention=2d", "--ahead=1"]).await;
    let remedy = async || {
        let status = scenario.inboxd(&["status", "--json"]).run().await.json();
        status["problems"][0]["remedy"].to_string()
    };
    scenario.skip_days(4);
    assert!(!remedy().await.contains("retention"));

    scenario.skip_days(8);
    let stalled = insert_id(later_message_id(2, 2));
    assert!(remedy().await.contains("--retention 11d"));
    scenario.follow_remedy().await;
    scenario.run().await;
    assert_eq!(scenario.problems().await, [""; 0]);
    assert_eq!(attempt(&scenario.app, &stalled).await, Ok(1));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backlog_survives_a_longer_retention_only_if_its_rows_are_moved() {
    for (is_moved, rows) in [(true, 0), (false, 1)] {
        let scenario = Scenario::inbox_with(&[UUIDV7, "--retention=1d", "--ahead=1"]).await;
        scenario.skip_days(5);
        follow_recipe(&scenario, "Processing an old backlog", 0).await;
        let message = insert_id(later_message_id(2, 2));
        assert_eq!(attempt(&scenario.app, &message).await, Ok(1));
        let status = scenario.inboxd(&["status", "--json"]).run().await.stdout;
        assert!(status.contains("backlog are accepted as new"), "{status}");

        if is_moved {
            let detach = "alter table inbox detach partition inbox_backlog";
            scenario.app.execute(detach).await;
        } else {
            follow_recipe(&scenario, "Processing an old backlog", 1).await;
        }
        scenario.ok(&["policy", "--retention=10d"]).await;
        scenario.run().await;
        if is_moved {
            let insert = "insert into inbox table inbox_backlog";
            scenario.app.execute(insert).await;
        }
        assert_eq!(attempt(&scenario.app, &message).await, Ok(rows));
    }
}

#[tokio::test]
async fn an_adopted_empty_table_rejects_old_ids_at_once_as_init_says_of_a_new_inbox() {
    let scenario = Scenario::empty().await;
    let flags = [UUIDV7, "--retention=2d", "--ahead=1"];
    let table = "create unlogged table inbox (message_id uuid primary key, topic text)";
    scenario.app.execute(table).await;
    scenario
        .ok(&[&["adopt", "--inbox=inbox", "--yes"], &flags[..]].concat())
        .await;
    let init = [&["init", "--inbox=new"], &flags[..]].concat();
    let text = scenario.ok(&init).await.stdout;
    assert!(text.contains("must be a UUIDv7"), "{text}");

    let status = scenario.ok(&["status", "--json"]).await.json();
    for inbox in [0, 1].map(|index| &status["inboxes"][index]) {
        assert_eq!(inbox["accepts_ids_from"], "2027-02-27T00:00:00Z");
    }
    for (day, result) in [(-2, Err(NO_PARTITION.into())), (-1, Ok(1))] {
        let insert = insert_id(bound(day, 0));
        assert_eq!(attempt(&scenario.app, &insert).await, result);
    }
}

#[tokio::test]
async fn the_way_back_leads_to_an_ordinary_table_that_can_be_adopted_in_the_other_mode() {
    let scenario = Scenario::inbox_with(&[UUIDV7, "--retention=1d", "--ahead=1"]).await;
    let undo = scenario
        .inboxd(&["adopt", "--inbox=inbox", "--undo", "--yes"])
        .run()
        .await;
    undo.fails(1, "The way back");

    let warning = follow_recipe(&scenario, "The way back", 0).await;
    assert!(
        warning.contains("fail from Wed 3 Mar 00:00 UTC"),
        "{warning}"
    );
    let before = scenario.app.schema(&[]).await;
    for flag in ["--dry-run", "--yes"] {
        scenario
            .inboxd(&["adopt", "--inbox=inbox", GUARDED, flag])
            .run()
            .await
            .fails(1, "The way back");
    }
    assert_eq!(scenario.app.schema(&[]).await, before);

    follow_recipe(&scenario, "The way back", 1).await;
    assert!(scenario.app.is_inbox_ordinary().await);
    for (id, rows) in [(message_id(1), 0), (later_message_id(99, 1), 1)] {
        assert_eq!(attempt(&scenario.app, &insert_id(id)).await, Ok(rows));
    }

    scenario
        .ok(&["adopt", "--inbox=inbox", GUARDED, "--yes"])
        .await;
    assert_eq!(scenario.deliver(1).await, Ok(0));
    assert!(
        !scenario
            .ok(&["unmanage", "--inbox=inbox"])
            .await
            .stdout
            .contains("WARNING")
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn the_adoption_of_a_table_with_uuid_ranges_in_the_other_mode_leaves_nothing_half_done() {
    let scenario = Scenario::empty().await;
    let partition = "create table inbox_2027_03_02 partition of inbox default";
    scenario.app.execute(&format!("{TABLE}; {partition}")).await;
    let clash = [
        "adopt",
        "--inbox=inbox",
        GUARDED,
        "--dry-run",
        "--partition-schema=public",
    ];
    scenario
        .inboxd(&clash)
        .run()
        .await
        .fails(1, "inbox_2027_03_02 is named like");

    scenario.admin.execute(&refuse_sql("create trigger")).await;
    let before = scenario.app.schema(&["--table=inbox"]).await;
    scenario
        .inboxd(&["adopt", "--inbox=inbox", GUARDED, "--yes"])
        .run()
        .await
        .fails(1, "no DDL today");
    assert_ne!(scenario.app.schema(&["--table=inbox"]).await, before);
    scenario
        .ok(&["adopt", "--inbox=inbox", "--undo", "--yes"])
        .await;
    assert_eq!(scenario.app.schema(&["--table=inbox"]).await, before);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_default_partition_with_rows_is_refused_before_the_adoption() {
    let scenario = Scenario::empty().await;
    let partition = "create table rest partition of inbox default";
    scenario.app.execute(&format!("{TABLE}; {partition}")).await;
    scenario.ok(&["adopt", "--inbox=inbox", "--dry-run"]).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));
    scenario
        .inboxd(&["adopt", "--inbox=inbox", "--dry-run"])
        .run()
        .await
        .fails(1, "public.rest has rows");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_inbox_whose_last_partition_has_expired_reports_only_that_inserts_fail() {
    let flags = [UUIDV7, "--retention=1d", "--ahead=1", "--removal-delay=0s"];
    let scenario = Scenario::inbox_with(&flags).await;
    scenario.admin.execute(&refuse_sql("create table")).await;
    scenario.skip_days(5);
    scenario.inboxd(&["run"]).run().await;
    assert!(!scenario.exists("inbox_2027_03_02").await);
    assert_eq!(scenario.problems().await, ["inbox: no partition for today"]);
    assert!(scenario.events("repair").await.is_empty());
}
