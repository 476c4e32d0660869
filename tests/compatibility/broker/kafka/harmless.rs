//! Situations in which a position stands still or seems to differ from the end of its partition,
//! although nothing is wrong.

use std::time::Instant;

use super::*;

/// Longer than the consumer needs to report a partition that does not move.
pub(super) const DETECTION_TIME: Duration = Duration::from_secs(20);

/// Watches a consumer for this long. A busy machine may pause it briefly, but not for its progress.
pub(super) async fn stays_working(health: &Health, duration: Duration) {
    let start = Instant::now();
    while start.elapsed() < duration {
        if let Status::Paused(reason) = health.status() {
            let alarms = ["receives nothing", "not answer", "leader", "unable to join"];
            assert!(!alarms.iter().any(|text| reason.contains(text)), "{reason}");
        }
        sleep(Duration::from_millis(100)).await;
    }
    working(health).await;
}

/// Runs a consumer until `has_arrived`, and then watches it for the detection time.
async fn causes_no_pause(broker: &Kafka, database: &Database, has_arrived: impl Future) {
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        has_arrived.await;
        stays_working(&health, DETECTION_TIME).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_without_a_record_to_fetch_cause_no_pause() {
    let check = async |reset| {
        let (mut broker, database) = (Kafka::new(SHARED.address()), prepared().await);
        broker.create_topic(QUEUE, 8, 1).await;
        broker.create_topic(DEAD_LETTERS, 1, 1).await;
        broker.config.set("auto.offset.reset", reset);
        // Partition 0 stays empty, and the group has no offset in partition 6.
        for partition in 1..=6 {
            broker.send_all(partition, 0..5).await;
        }
        let offsets = [
            (1, 5),     // at the end
            (2, 1_000), // beyond the end
            (3, 1),     // before the start
            (4, 1),     // before a log that is deleted whole
            (5, 5),     // at a producer's open transaction
            (7, 8),     // beyond one, as after a reset to the latest offset
        ];
        broker.commit(&offsets).await;
        broker.delete_records(3, 3).await;
        broker.delete_records(4, 5).await;
        let _open = broker.send_in_transaction(5, 5..10).await;
        let _another = broker.send_in_transaction(7, 0..8).await;

        let has_reset = ["is outside the log", &broker.prefix];
        causes_no_pause(&broker, &database, warned(&has_reset)).await;
    };
    tokio::join!(check("earliest"), check("latest"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_is_consumed_to_its_end_without_a_pause() {
    let (broker, database) = (start().await, prepared().await);
    let compact_at_once = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "10"),
        ("min.cleanable.dirty.ratio", "0.0"),
    ];
    broker.configure(QUEUE, &compact_at_once).await;
    broker.publish(&numbered(0..100, 1)).await;

    // Kafka compacts a file only once another record has begun the next one.
    let mut count = 100;
    eventually("the compaction", async || {
        broker.publish(&numbered(count..count + 1, 1)).await;
        count += 1;
        let mut partitions = (0..PARTITIONS).map(|partition| {
            let path = node::log_file(&SHARED.folder, &broker.topic(QUEUE), partition);
            std::fs::metadata(path).map_or(u64::MAX, |file| file.len())
        });
        partitions.all(|bytes| bytes < 1_000).then_some(())
    })
    .await;

    causes_no_pause(&broker, &database, broker.drained()).await;
    let ids = "select array[min(id::int), max(id::int)] from work";
    let ids: Vec<i32> = database.value(ids).await;
    assert!(ids[0] > 0 && ids[1] as usize == count - 1, "{ids:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backpressure_and_a_slow_handler_cause_no_pause() {
    let check = async |duration| {
        let (mut broker, database) = (start().await, prepared().await);
        // Otherwise librdkafka would fetch the whole backlog at once.
        broker.config.set("queued.min.messages", "100");
        broker.config.set("max.partition.fetch.bytes", "1000");
        for wave in 0..20 {
            let messages = numbered(wave * 300..(wave + 1) * 300, usize::MAX);
            broker.publish(&messages).await;
        }

        let consumer = consumer(&database.pool).with_prefetch(10);
        let (health, stopping) = (consumer.health(), CancellationToken::new());
        let script = async {
            let is_full = async || (health.waiting().messages == 10).then_some(());
            eventually("a full prefetch", is_full).await;
            stays_working(&health, DETECTION_TIME).await;
            stopping.cancel();
        };
        let handler = async |transaction, delivery| {
            stopping.run_until_cancelled(sleep(duration)).await;
            work(transaction, delivery).await
        };
        let source = broker.source().await;
        consumer.run(source, script, handler).await.unwrap();
    };
    // The second handler finishes no message while the test lasts.
    tokio::join!(check(Duration::from_millis(300)), check(3 * PATIENCE));
}

#[tokio::test(flavor = "multi_thread")]
async fn five_hundred_partitions_and_long_fetches_cause_no_pause_and_few_requests() {
    let (mut broker, database) = (Kafka::new(SHARED.address()), prepared().await);
    broker.create_topic(QUEUE, 500, 1).await;
    broker.create_topic(DEAD_LETTERS, 1, 1).await;
    broker.put_behind_proxy().await;
    broker.config.set("fetch.wait.max.ms", "15000");
    broker.publish(&numbered(0..200, 200)).await;

    let consumer = consumer(&database.pool);
    let (health, proxy) = (consumer.health(), broker.proxy.as_ref().unwrap());
    let script = async {
        worked(&database, 200).await;
        let (start, before) = (Instant::now(), proxy.requests());
        stays_working(&health, DETECTION_TIME + Duration::from_secs(15)).await;
        // These are mostly heartbeats, and the commits at the first record of each partition.
        let requests = proxy.requests() - before;
        assert!(requests < 200 + 5 * start.elapsed().as_secs(), "{requests}");
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_spare_member_is_not_taken_for_one_that_cannot_join() {
    let check = async |protocol| {
        let (mut broker, database) = (Kafka::new(SHARED.address()), prepared().await);
        broker.use_protocol(protocol);
        for topic in [QUEUE, DEAD_LETTERS] {
            broker.create_topic(topic, 1, 1).await;
        }
        broker.send_all(0, 0..1).await;
        let first = Child::member(&broker, &database);
        worked(&database, 1).await;

        let second = consumer(&database.pool);
        let health = second.health();
        let longer_than_a_join = stays_working(&health, Duration::from_secs(70));
        let source = broker.source().await;
        second.run(source, longer_than_a_join, work).await.unwrap();
        first.reports("Working").await;
    };
    futures_util::future::join_all(PROTOCOLS.map(check)).await;
}
