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
    let notes = scenario.ok(&["adopt", "--yes", "--ahead=1"]).await.stderr;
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

    scenario.ok(&["adopt", "--undo"]).await;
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
        let adopt = ["adopt", "--yes", "--retention=1d", "--removal-delay=0s"];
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
    scenario.ok(&["adopt", "--yes", "--ahead=1"]).await;
    assert_eq!(scenario.deliver(2).await, Ok(1));
    assert_eq!(
        scenario.app.value::<String>(PARTITIONS_WITH_ROWS).await,
        "inbox_adopted"
    );
}
