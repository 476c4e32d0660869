//! Tombstones, transactions, and records that cannot be read.

use std::{os::unix::fs::FileExt, path::PathBuf};

use sqlx::Executor;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_handler_sees_the_partition_the_offset_and_whether_a_record_is_a_tombstone() {
    let (broker, database) = (start().await, prepared().await);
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
async fn only_committed_transactions_are_processed_and_they_leave_no_lag() {
    let (broker, database) = (start().await, prepared().await);
    let script = async {
        let committed = broker.send_in_transaction(0, 0..3).await;
        let aborted = broker.send_in_transaction(0, 100..103).await;
        broker.send_all(0, 3..4).await;
        committed.commit_transaction(PATIENCE).unwrap();
        // The open transaction holds back the record behind it.
        broker.committed(0, 3).await;
        aborted.abort_transaction(PATIENCE).unwrap();
        broker.committed(0, 9).await;
    };
    consumer(&database.pool)
        .run(broker.source().await, script, work)
        .await
        .unwrap();

    // After a restart, the source receives no record at all.
    let aborted = broker.send_in_transaction(0, 200..205).await;
    aborted.abort_transaction(PATIENCE).unwrap();
    consumer(&database.pool)
        .run(broker.source().await, broker.committed(0, 15), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, 4).await;
}

/// Changes `amount=100` to `amount=900` on the broker's disk, and returns the path of that file.
fn damage(broker: &Kafka, partition: i32) -> PathBuf {
    let path = node::log_file(&SHARED.folder, &broker.topic(QUEUE), partition);
    let log = std::fs::read(&path).unwrap();
    let at = log.windows(10).position(|bytes| bytes == b"amount=100");
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(b"amount=900", at.unwrap() as u64)
        .unwrap();
    path
}

#[tokio::test]
async fn backpressure_does_not_hide_a_damaged_record() {
    let (mut broker, database) = (start().await, prepared().await);
    broker.config.set("auto.offset.reset", "latest");
    broker.commit(&[(0, 0), (1, 0), (2, 0)]).await;
    broker.send(1, "damaged", Some(b"amount=100")).await;
    broker.publish(&numbered(0..4_500, 4_500)).await;
    for partition in [0, 2] {
        broker.send_oversized(partition, "oversized").await;
    }
    damage(&broker, 1);

    // The backlog of another partition comes first, and makes the source pause its partitions.
    let mut migration = database.connect().await;
    migration.execute("begin; lock work").await.unwrap();
    let mut member = Child::member(&broker, &database);
    assert!(!member.ended().await.success());
    assert!(member.output().contains("is damaged"));
    assert_eq!(broker.positions().await[1], Some(0));
}

#[tokio::test]
async fn a_damaged_record_ends_the_run_and_can_be_skipped_without_losing_another() {
    for reset in ["earliest", "latest"] {
        let (mut broker, database) = (start().await, prepared().await);
        broker.config.set("auto.offset.reset", reset);
        broker.commit(&[(0, 0)]).await;
        broker.send_all(0, 0..10).await;
        broker.send(0, "damaged", Some(b"amount=100")).await;
        broker.send_all(0, 10..20).await;

        let path = damage(&broker, 0);

        // The second start begins at the damaged batch.
        for _ in 0..2 {
            let mut member = Child::member(&broker, &database);
            assert_eq!(member.ended().await.code(), Some(1));
            let output = member.output();
            assert!(output.contains("is damaged") && output.contains("at offset 10 "));
            assert_eq!(broker.positions().await[0], Some(10));
            assert_worked_once_in_order(&database, 10).await;
        }

        let dump = node::tool("DumpLogSegments", &format!("--files {}", path.display())).await;
        let batch = dump.lines().find(|line| line.contains("isvalid: false"));
        assert!(batch.unwrap().starts_with("baseOffset: 10 "), "{dump}");
        broker.reset_offsets(":0", "--to-offset 11").await;
        let _member = Child::member(&broker, &database);
        broker.drained().await;
        assert_worked_once_in_order(&database, 20).await;
    }
}

#[tokio::test]
async fn a_damaged_record_that_aborts_the_process_can_be_passed_without_the_checksums() {
    for reset in ["earliest", "latest"] {
        let (mut broker, database) = (start().await, prepared().await);
        broker.config.set("auto.offset.reset", reset);
        broker.commit(&[(0, 0)]).await;
        // After the error, librdkafka 2.12 takes zeros for the header of a batch.
        let zeros = [0; 1_000];
        let payloads = [&zeros[..], &[b"amount=100", &zeros[..]].concat(), &zeros];
        for (id, payload) in payloads.into_iter().enumerate() {
            broker.send(0, id, Some(payload)).await;
        }
        damage(&broker, 0);

        let status = Child::member(&broker, &database).ended().await;
        println!("{status}");
        assert!(!status.success());
        assert!(broker.positions().await[0] <= Some(1));

        broker.config.set("check.crcs", "false");
        let handler = async |transaction, delivery: Delivery| match delivery.kafka_offset() {
            Some(1) => Err(Failure::reject("damaged").into()),
            _ => work(transaction, delivery).await,
        };
        consumer(&database.pool)
            .run(broker.source().await, broker.drained(), handler)
            .await
            .unwrap();
        let ids = "select string_agg(id, ' ' order by id) from work";
        assert_eq!(database.value::<String>(ids).await, "0 2");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_for_a_batch_that_is_too_large_to_decompress_names_the_setting_that_helps() {
    let (mut broker, database) = (start().await, prepared().await);
    let mut config = broker.direct.clone();
    config.set("compression.type", "zstd");
    config.set("message.max.bytes", "4000000");
    broker.producer = config.create().unwrap();
    broker.send(0, 0, Some(&vec![0; 3_000_000])).await;

    broker.config.set("fetch.max.bytes", "1000000");
    broker.config.set("receive.message.max.bytes", "2000000");
    let error = refusal(consumer(&database.pool), broker.source().await).await;
    assert!(error.contains("raise receive.message.max.bytes"), "{error}");

    broker.config.set("receive.message.max.bytes", "9000000");
    consumer(&database.pool)
        .run(broker.source().await, worked(&database, 1), work)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_header_whose_name_is_not_utf_8_is_dropped() {
    let (mut broker, database) = (start_behind_proxy().await, prepared().await);
    broker
        .publish(&[message(0, "sound").with_header("Stra?e", "7")])
        .await;
    // The Rust client cannot send such a name, so it is changed on its way to the consumer.
    let proxy = broker.proxy.as_ref().unwrap();
    proxy.replace_in_answers(b"Stra?e".to_vec(), b"Stra\xdfe".to_vec());
    broker.config.set("check.crcs", "false");

    let handler = async |transaction, delivery: Delivery| {
        assert_eq!(delivery.headers, message(0, "sound").headers);
        work(transaction, delivery).await
    };
    consumer(&database.pool)
        .run(broker.source().await, worked(&database, 1), handler)
        .await
        .unwrap();
}
