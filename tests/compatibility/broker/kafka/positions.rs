//! A group that starts at the end of the log does so once, unless its offset leaves the log.

use sqlx::Executor;

use super::*;

/// Nothing is committed in the background while a test runs.
async fn start_at_latest() -> Kafka {
    let mut broker = start_mock().await;
    broker.config.set("auto.offset.reset", "latest");
    broker.config.set("auto.commit.interval.ms", "3600000");
    broker
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_wait_or_arrive_during_the_first_restart_of_a_group_are_processed() {
    let (broker, database) = (start_at_latest().await, prepared().await);
    broker
        .publish(&[message("before the group", "sound")])
        .await;
    let mut migration = database.connect().await;
    migration.execute("begin; lock work").await.unwrap();

    let first = consumer(&database.pool);
    let health = first.health();
    let script = async {
        let has_all = async || {
            broker
                .positions()
                .await
                .into_iter()
                .collect::<Option<Vec<_>>>()
        };
        eventually("a position in every partition", has_all).await;
        // One key fills one partition, and leaves the others without a record.
        broker.publish(&numbered(0..1_500, 1)).await;
        let has_received = async || (health.waiting().messages >= 1_000).then_some(());
        eventually("a full prefetch", has_received).await;
    };
    first
        .run(broker.source().await, script, work)
        .await
        .unwrap();

    broker.publish(&numbered(1_500..1_530, 30)).await;
    migration.execute("commit").await.unwrap();
    consumer(&database.pool)
        .with_batches(100, Duration::from_millis(10))
        .run(broker.source().await, worked(&database, 1_530), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, 1_530).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_outside_the_log_is_corrected_before_a_record_is_handed_over() {
    let broker = start_at_latest().await;
    broker.set_positions(1_000_000).await;

    // Records are skipped until the source has found the end of the log.
    let mut source = connected(broker.source().await).await;
    let received = eventually("a record", async || {
        broker.publish(&numbered(0..1, 1)).await;
        timeout(Duration::from_millis(200), source.next())
            .await
            .ok()
    })
    .await;

    let position = received.unwrap().unwrap().delivery.position.unwrap();
    let parts: Vec<&str> = position.split(':').collect();
    let partition: usize = parts[2].parse().unwrap();
    assert_eq!(broker.positions().await[partition], parts[3].parse().ok());
    source.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_that_has_left_the_log_causes_a_warning_that_says_what_is_skipped() {
    let cases = [
        ("latest", 1, "skips to the end"),
        ("earliest", 2, "continues with the oldest record"),
    ];
    for (reset, offset, consequence) in cases {
        let mut broker = start_mock().await;
        broker.config.set("auto.offset.reset", reset);
        // The mock keeps 5 MiB of each partition.
        for id in 0..10 {
            broker.send(0, &id.to_string(), Some(&[0; 900_000])).await;
        }
        broker.set_positions(offset).await;

        let source = connected(broker.source().await).await;
        warned(&[consequence, "orders [0]", &format!("at offset {offset} ")]).await;
        source.close().await;
    }
}
