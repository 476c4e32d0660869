//! Tombstones and transaction markers.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_sees_the_partition_the_offset_and_whether_a_record_is_a_tombstone() {
    let (broker, database) = (start_mock().await, prepared().await);
    broker.send(2, "empty", Some(b"")).await;
    broker.send(2, "deleted", None).await;

    let seen = std::sync::Mutex::new(Vec::new());
    let handler = async |transaction, delivery: Delivery| {
        let place = delivery.kafka_partition().zip(delivery.kafka_offset());
        seen.lock().unwrap().push((place, delivery.is_tombstone));
        work(transaction, delivery).await
    };
    consumer(&database.pool)
        .with_concurrency(1)
        .run(broker.source().await, worked(&database, 2), handler)
        .await
        .unwrap();
    let expected = [(Some((2, 0)), false), (Some((2, 1)), true)];
    assert_eq!(seen.into_inner().unwrap(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commit_marker_of_a_transactional_producer_leaves_no_lag() {
    let broker = start_mock().await;
    broker.send(0, "in the transaction", Some(b"sound")).await;

    // The mock writes no markers, so the proxy marks one batch as a control batch. Its attributes
    // are followed by the delta of its last offset and by its timestamp.
    let timestamp: i64 = 1_234_567_890_123;
    let header = |attributes| [&[0, attributes, 0, 0, 0, 0][..], &timestamp.to_be_bytes()].concat();
    let (_, proxy) = broker.mock();
    proxy.replace_in_answers(header(0), header(0x20));
    let commit_marker = FutureRecord::<[u8], [u8]>::to(QUEUE)
        .partition(0)
        .key(&[0, 0, 0, 1])
        .timestamp(timestamp);
    broker.producer.send(commit_marker, PATIENCE).await.unwrap();

    let mut source = connected(broker.source().await).await;
    receive(&mut source, PATIENCE).await.expect("the record");
    let has_no_lag = async || (broker.positions().await[0] == Some(2)).then_some(());
    eventually("an offset after the marker", has_no_lag).await;
    source.close().await;
}
