//! Behaviour that every broker's source must have.

use std::sync::Mutex;

use super::*;

/// Declares each case of this module as a test with the broker that `$start` returns.
macro_rules! conformance {
    ($start:expr) => {
        conformance!(
            $start,
            dead_letters_keep_their_origin_and_a_replay_is_processed_once,
            a_missing_queue_or_a_loop_of_dead_letters_ends_the_run,
            messages_wait_in_an_outage_and_a_stop_hands_them_to_the_successor,
            thirty_starts_with_a_wrong_column_of_the_inbox_cost_no_message,
            a_message_in_latin_1_is_processed_or_named_and_no_other_is_lost,
            large_messages_are_prefetched_by_their_size
        );
    };
    ($start:expr, $($case:ident),+) => {$(
        #[tokio::test]
        async fn $case() {
            conformance::$case($start.await).await;
        }
    )+};
}

pub(super) async fn dead_letters_keep_their_origin_and_a_replay_is_processed_once(
    broker: impl Broker,
) {
    let database = prepared().await;
    let messages = [
        Delivery::new(QUEUE, "anonymous"),
        message(1, "malformed"),
        message(2, "poison"),
        message(3, "sound"),
    ];
    let messages = messages.map(|message| message.with_header("key", "one"));
    broker.publish(&messages).await;
    let (fixed, origins) = (CancellationToken::new(), Mutex::new(Vec::new()));
    let handler = async |transaction, delivery: Delivery| {
        if delivery.id == "2" {
            let Delivery {
                topic,
                position,
                timestamp,
                ..
            } = delivery.clone();
            origins
                .lock()
                .unwrap()
                .push((topic, position, timestamp.unwrap()));
        }
        match fixed.is_cancelled() {
            true => record(transaction, delivery).await,
            false => work(transaction, delivery).await,
        }
    };
    let replay = async {
        let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
        let mut letters = Vec::new();
        for _ in 0..3 {
            let mut letter = receive(&mut dead, PATIENCE).await.expect("a dead letter");
            letter.topic = QUEUE.into();
            letters.push(letter);
        }
        dead.close().await;
        letters.sort_by_key(|letter| letter.payload.clone());
        for (letter, (id, reason)) in letters.iter().zip([
            (None, "the message was rejected: it has no valid id"),
            (Some("1"), "the message was rejected: attempt 1"),
            (Some("2"), "the handler failed: attempt 2"),
        ]) {
            assert_eq!(letter.header(REASON_HEADER), Some(reason));
            assert_eq!(letter.header("inboxd-id"), id);
        }
        fixed.cancel();
        // The producer has sent one of them again, before both are replayed.
        broker.publish(&messages[1..2]).await;
        broker.publish(&letters[1..]).await;
        worked(&database, 3).await;
    };
    let consumer = broker
        .ordered(consumer(&database.pool))
        .with_attempts(2)
        .with_batches(10, Duration::from_millis(50));
    consumer
        .run(broker.source().await, replay, handler)
        .await
        .unwrap();
    broker.drained().await;
    let ids: String = database
        .value("select string_agg(id, ' ' order by step) from work")
        .await;
    assert_eq!(ids, "3 1 2");
    let origins = origins.into_inner().unwrap();
    assert_eq!(origins.first(), origins.last());
}

pub(super) async fn a_missing_queue_or_a_loop_of_dead_letters_ends_the_run(broker: impl Broker) {
    let database = prepared().await;
    for (queue, dead_letters, named) in [
        ("ordres", DEAD_LETTERS, "ordres"),
        (QUEUE, "daed", "daed"),
        (QUEUE, QUEUE, QUEUE),
    ] {
        let source = broker.source_of(queue, dead_letters).await;
        let error = refusal(consumer(&database.pool), source).await;
        assert!(error.contains(named), "{error}");
    }
}

pub(super) async fn messages_wait_in_an_outage_and_a_stop_hands_them_to_the_successor(
    broker: impl Broker,
) {
    let database = prepared().await;
    broker.publish(&numbered(0..100, 1)).await;
    let start = || broker.ordered(consumer(&database.pool)).with_attempts(1);
    database.execute("alter table work rename to away").await;
    let first = start();
    let health = first.health();
    first
        .run(broker.source().await, paused(&health, "42P01"), work)
        .await
        .unwrap();
    assert_eq!(health.status(), Status::Stopped);

    database.execute("alter table away rename to work").await;
    start()
        .run(broker.source().await, worked(&database, 100), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, 100).await;
}

pub(super) async fn thirty_starts_with_a_wrong_column_of_the_inbox_cost_no_message(
    broker: impl Broker,
) {
    let database = prepared().await;
    broker.publish(&numbered(0..100, 1)).await;
    for _ in 0..30 {
        let wrong = consumer(&database.pool).with_column("tpoic", |_| Ok(Some("orders")));
        let error = refusal(broker.ordered(wrong), broker.source().await).await;
        assert!(error.contains("tpoic"), "{error}");
    }
    let right = broker.ordered(consumer(&database.pool));
    right
        .run(broker.source().await, worked(&database, 100), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, 100).await;
}

pub(super) async fn a_message_in_latin_1_is_processed_or_named_and_no_other_is_lost(
    broker: impl Broker,
) {
    let database = prepared().await;
    broker.publish(&numbered(0..50, 50)).await;
    let position = broker.publish_latin_1().await;
    broker.publish(&numbered(50..150, 150)).await;
    if let Some(position) = position {
        let error = refusal(consumer(&database.pool), broker.source().await).await;
        assert!(error.contains(position), "{error}");
        broker.remove_latin_1().await;
    }
    let all = 150 + usize::from(position.is_none());
    let run = consumer(&database.pool).run(broker.source().await, worked(&database, all), work);
    run.await.unwrap();
    let counts = "select array[count(*), count(distinct id)] from work";
    assert_eq!(database.value::<Vec<i64>>(counts).await, [all as i64; 2]);
}

pub(super) async fn large_messages_are_prefetched_by_their_size(broker: impl Broker) {
    let database = prepared().await;
    for id in 0..30 {
        broker.publish(&[message(id, &"x".repeat(900_000))]).await;
    }
    let consumer = consumer(&database.pool).with_prefetch_bytes(4_000_000);
    let (health, go_on) = (consumer.health(), CancellationToken::new());
    let watch = async {
        paused(&health, "prefetch is full").await;
        assert!(
            (4..=5).contains(&health.waiting().0),
            "{:?}",
            health.waiting()
        );
        go_on.cancel();
        worked(&database, 30).await;
    };
    let handler = async |transaction, delivery| match go_on.is_cancelled() {
        true => work(transaction, delivery).await,
        false => Err(Failure::retry_after(Duration::from_millis(900), "not yet").into()),
    };
    consumer
        .run(broker.source().await, watch, handler)
        .await
        .unwrap();
}
