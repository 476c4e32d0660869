//! An empty table uses daily partitions from its first row, so that users' tests meet them.

use super::*;
use crate::support::scenario::FIRST_PARTITION;

const PARTITIONS_WITH_ROWS: &str =
    "select string_agg(tableoid::regclass::text, ' ' order by message_id) from inbox";

#[tokio::test]
async fn the_first_duplicate_names_a_daily_partition_and_an_undo_restores_the_original() {
    let scenario = Scenario::empty().await;
    let table = "create table inbox (message_id uuid primary key, topic text, id serial unique)
        with (fillfactor = 90); create index on inbox (topic) where id > 0";
    scenario.app.execute(table).await;
    let before = scenario.admin.schema(&["--schema=public"]).await;
    let notes = scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ahead=1"])
        .await
        .stderr;
    assert!(notes.contains("daily partitions immediately"), "{notes}");

    assert_eq!(scenario.deliver(1).await, Ok(1));
    let duplicate = insert(1).replace("on conflict do nothing", "");
    let error = scenario.app.psql(&duplicate).await.unwrap_err();
    assert!(
        error.contains(&format!("{FIRST_PARTITION}_pkey")),
        "{error}"
    );

    let indexes = "select count(*) from pg_class join pg_index on indrelid = oid
        where relname ~ '^inbox_2027' and 'fillfactor=90' = any (reloptions)";
    assert_eq!(scenario.app.value::<i64>(indexes).await, 2 * 3);
    assert_eq!(scenario.problems().await, [""; 0]);

    scenario.ok(&["adopt", "--inbox=inbox", "--undo"]).await;
    assert_eq!(scenario.admin.schema(&["--schema=public"]).await, before);
    assert_eq!(scenario.deliver(1).await, Ok(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_row_that_arrives_before_the_switch_is_kept_for_its_whole_retention_period() {
    for (days_later, partition) in [(0, FIRST_PARTITION), (3, "inbox_2027_03_04")] {
        let scenario = Scenario::empty().await;
        scenario.app.execute(TABLE).await;
        begin_adoption(&scenario).await;
        scenario.skip_days(days_later);
        for message in [1, 2] {
            assert_eq!(scenario.deliver(message).await, Ok(1));
        }
        let adopt = [
            "adopt",
            "--inbox=inbox",
            "--yes",
            "--retention=1d",
            "--removal-delay=0s",
        ];
        scenario.ok(&adopt).await;
        assert_eq!(scenario.deliver(2).await, Ok(0));

        let moved = format!("inbox_adopted {partition}");
        for (hours, expected) in [(23, moved.as_str()), (2, partition)] {
            scenario.server.clock.step(chrono::TimeDelta::hours(hours));
            scenario.run().await;
            assert_eq!(
                scenario.app.value::<String>(PARTITIONS_WITH_ROWS).await,
                expected
            );
        }
    }
}

#[tokio::test]
async fn a_table_that_is_emptied_during_its_adoption_keeps_its_day() {
    let scenario = table_with_a_message().await;
    begin_adoption(&scenario).await;
    scenario.app.execute("truncate inbox").await;
    scenario
        .ok(&["adopt", "--inbox=inbox", "--yes", "--ahead=1"])
        .await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    assert_eq!(
        scenario.app.value::<String>(PARTITIONS_WITH_ROWS).await,
        "inbox_adopted"
    );
}

#[tokio::test]
async fn an_adoption_that_is_repeated_after_a_truncate_succeeds_and_shows_the_loss() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(TABLE).await;
    let adopt = ["adopt", "--inbox=inbox", "--yes", "--ahead=1"];
    scenario.ok(&adopt).await;
    assert_eq!(scenario.deliver(1).await, Ok(1));

    scenario.app.execute("truncate inbox").await;
    let text = scenario.ok(&adopt).await.stdout;
    assert!(text.contains("are gone"), "{text}");
    assert_eq!(scenario.inboxd(&["run"]).run().await.code, Some(1));

    let other_problem = "create rule skip as on insert to inbox do instead nothing";
    scenario.app.execute(other_problem).await;
    assert_eq!(scenario.inboxd(&adopt).run().await.code, Some(1));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_test_database_from_a_dump_detects_duplicates_400_days_later_without_inboxd() {
    let page = include_str!("../../../docs/testing.md");
    let (_, recipe) = page.split_once("```sh\npg_dump").unwrap();
    let recipe = format!("pg_dump{}", recipe.split_once("```").unwrap().0);

    let (scenario, tests) = (table_with_a_message().await, Scenario::empty().await);
    scenario.ok(&["adopt", "--inbox=inbox", "--yes"]).await;
    scenario.live_days(3).await;
    let variables = [("TEST_DATABASE_URL", tests.admin.url.as_str())];
    crate::support::succeeded(scenario.shell(&recipe, &variables).await);

    for (message, days) in [(1, 3), (2, 400)] {
        tests.skip_days(days);
        assert_eq!(attempt(&tests.admin, &insert(message)).await, Ok(1));
        assert_eq!(attempt(&tests.admin, &insert(message)).await, Ok(0));
        assert_eq!(attempt(&tests.admin, &insert(1)).await, Ok(0));
    }
}
