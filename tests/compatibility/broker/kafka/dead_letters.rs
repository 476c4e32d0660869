//! Dead-letter topics that refuse or lose dead letters.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_that_is_too_large_is_reported_until_it_is_stored_whatever_acks_says() {
    let (mut broker, database) = (start().await, prepared().await);
    broker.config.set("acks", "0");
    let limit = |bytes| [("max.message.bytes", bytes)];
    broker.configure(DEAD_LETTERS, &limit("1000")).await;
    let large = message("large", "malformed").with_header("padding", [b'x'; 2_000]);
    broker.publish(&[large]).await;

    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let script = async {
        let mut good = 0;
        eventually("a pause, although other messages succeed", async || {
            broker.publish(&numbered(good..good + 1, usize::MAX)).await;
            good += 1;
            matches!(health.status(), Status::Paused(reason) if reason.contains("too large"))
                .then_some(())
        })
        .await;
        worked(&database, good).await;
        assert_eq!(count_warnings(&["could not move", &broker.prefix]), 1);
        assert_ne!(broker.unacknowledged().await, 0);

        broker.configure(DEAD_LETTERS, &limit("10000")).await;
        broker.drained().await;
        working(&health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();

    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    assert_eq!(
        dead_letter(&mut dead).await.header(ID_HEADER),
        Some("large")
    );
    dead.close().await;
}

#[tokio::test]
async fn a_compacted_dead_letter_topic_is_refused_at_the_start() {
    let database = prepared().await;
    for policy in ["compact", "compact,delete"] {
        let broker = start().await;
        let settings = [("cleanup.policy", policy)];
        broker.configure(DEAD_LETTERS, &settings).await;
        let error = refusal(consumer(&database.pool), broker.source().await).await;
        assert!(error.contains("cleanup.policy to delete"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_settings_of_another_producer_do_not_keep_a_dead_letter_from_being_stored() {
    let (mut broker, database) = (start().await, prepared().await);
    for (name, value) in [
        ("transactional.id", "billing"),
        ("enable.idempotence", "true"),
        ("enable.gapless.guarantee", "true"),
        ("max.in.flight", "10"),
        ("delivery.report.only.error", "true"),
        ("linger.ms", "60000"),
        ("queue.buffering.max.ms", "60000"),
        ("queue.buffering.max.kbytes", "1"),
    ] {
        broker.config.set(name, value);
    }
    let without_id = Delivery::new(QUEUE, [b'x'; 2_000]);
    broker.publish(&[without_id]).await;
    consumer(&database.pool)
        .run(broker.source().await, broker.drained(), work)
        .await
        .unwrap();

    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    assert_eq!(dead_letter(&mut dead).await.payload.len(), 2_000);
    dead.close().await;
}
