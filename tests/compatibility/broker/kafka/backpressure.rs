//! What a source fetches and keeps while its consumer is slower than Kafka.

use std::collections::HashSet;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_is_fetched_at_most_twice_by_a_consumer_that_takes_it_in_bursts() {
    const RECORDS: usize = 7_000;
    const RECORD_BYTES: usize = 1_000;

    let mut broker = Kafka::new(SHARED.address());
    broker.create_topic(QUEUE, 24, 1).await;
    broker.create_topic(DEAD_LETTERS, 1, 1).await;
    broker.put_behind_proxy().await;
    let payload = "x".repeat(RECORD_BYTES);
    let backlog = Vec::from_iter((0..RECORDS).map(|id| message(id, &payload)));
    broker.publish(&backlog).await;

    let mut source = connected(broker.source().await).await;
    let mut positions = HashSet::new();
    for number in 0..RECORDS {
        let delivery = receive(&mut source, PATIENCE).await.expect("a record");
        assert!(positions.insert(delivery.position), "delivered again");
        // This is the rhythm of eight batches of 100, with a handler of 20 ms.
        if number % 800 == 0 {
            sleep(Duration::from_secs(2)).await;
        }
    }
    source.close().await;

    let fetched = broker.proxy.as_ref().unwrap().answered_bytes();
    assert!(fetched < 2 * RECORDS * RECORD_BYTES, "{fetched}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_stops_fetching_while_its_consumer_takes_nothing() {
    const RECORDS: i64 = 8;

    let mut broker = start_behind_proxy().await;
    // librdkafka then holds only one record, so the traffic shows how many the source holds.
    broker.config.set("queued.min.messages", "1");
    broker.config.set("max.partition.fetch.bytes", "1000");
    for id in 0..RECORDS {
        broker.send_oversized(0, id).await;
    }
    let log = node::log_file(&SHARED.folder, &broker.topic(QUEUE), 0);
    let backlog = std::fs::read(log).unwrap().len();

    let mut source = connected(broker.source().await).await;
    receive(&mut source, PATIENCE).await.expect("a record");
    sleep(Duration::from_secs(10)).await;
    let fetched = broker.proxy.as_ref().unwrap().answered_bytes();
    assert!(fetched < backlog, "{fetched} of {backlog}");

    for offset in 1..RECORDS {
        let delivery = receive(&mut source, PATIENCE).await.expect("a record");
        assert_eq!(delivery.kafka_offset(), Some(offset));
    }
    source.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_without_room_hands_partitions_over_and_skips_no_record() {
    const RECORDS: usize = 4_500;

    let check = async |protocol| {
        let mut broker = start().await;
        broker.use_protocol(protocol);
        // A partition that lost its position would then skip its records.
        broker.config.set("auto.offset.reset", "latest");
        broker.commit(&[(0, 0), (1, 0), (2, 0)]).await;
        broker.publish(&numbered(0..RECORDS, RECORDS)).await;
        let next = async |source: &mut KafkaSource| {
            receive(source, PATIENCE).await.expect(protocol).position
        };

        let mut first = connected(broker.source().await).await;
        let mut positions = HashSet::from([next(&mut first).await]);
        let mut second = connected(broker.source().await).await;
        positions.insert(next(&mut second).await);
        second.close().await;

        let the_rest = async {
            while positions.len() < RECORDS {
                positions.insert(next(&mut first).await);
            }
        };
        timeout(PATIENCE, the_rest).await.expect(protocol);
        first.close().await;
    };
    futures_util::future::join_all(PROTOCOLS.map(check)).await;
}
