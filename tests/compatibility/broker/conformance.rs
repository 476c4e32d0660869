//! Behaviour that every broker's source must have.

use std::{collections::HashSet, sync::Mutex};

use inboxd::consumer::MessageId;

use super::*;

/// Declares each case of this module as a test with the broker that `$start` returns. The cases
/// that keep an order get theirs from `$start_ordered`.
macro_rules! conformance {
    (unordered: $start:expr, ordered: $start_ordered:expr) => {
        conformance!(
            $start_ordered =>
            dead_letters_keep_their_origin_and_a_replay_is_processed_once,
            messages_wait_in_an_outage_and_a_stop_hands_them_to_the_successor,
            keys_stay_in_order_in_a_backlog_in_which_a_fifth_is_bad
        );
        conformance!(
            $start =>
            a_missing_queue_or_a_loop_of_dead_letters_ends_the_run,
            thirty_starts_with_a_wrong_column_of_the_inbox_cost_no_message,
            a_message_in_latin_1_is_processed_or_named_and_no_other_is_lost,
            large_messages_are_prefetched_by_their_size,
            if_every_message_fails_the_consumer_pauses_and_then_goes_on,
            if_every_batch_fails_the_consumer_pauses_and_then_goes_on,
            bad_messages_become_dead_letters_and_do_not_stop_the_good_ones,
            good_messages_flow_through_a_backlog_in_which_half_are_bad,
            a_pause_makes_room_in_a_full_prefetch_by_dead_lettering_suspects
        );
    };
    ($start:expr => $($case:ident),+) => {$(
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
            let mut letter = dead_letter(&mut dead).await;
            letter.topic = QUEUE.into();
            letters.push(letter);
        }
        dead.close().await;
        letters.sort_by_key(|letter| letter.payload.clone());
        let no_id = "the message was rejected: no valid message id was found in the header \
            \"event-id\"; check the consumer's IdSource, or add a fallback with IdSource::or";
        for (letter, (id, reason)) in letters.iter().zip([
            (None, no_id),
            (Some("1"), "the message was rejected: attempt 1"),
            (Some("2"), "the handler failed: attempt 2"),
        ]) {
            assert_eq!(letter.header(REASON_HEADER), Some(reason));
            assert_eq!(letter.header(ID_HEADER), id);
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
        let error = refusal(wrong, broker.source().await).await;
        assert!(error.contains("tpoic"), "{error}");
    }
    consumer(&database.pool)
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
            (4..=5).contains(&health.waiting().messages),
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

pub(super) async fn if_every_message_fails_the_consumer_pauses_and_then_goes_on(
    broker: impl Broker,
) {
    fail_for_all_and_recover(broker, 1).await;
}

pub(super) async fn if_every_batch_fails_the_consumer_pauses_and_then_goes_on(broker: impl Broker) {
    fail_for_all_and_recover(broker, 50).await;
}

/// With one attempt, each failure that counts makes a dead letter. So exactly nine may count.
async fn fail_for_all_and_recover(broker: impl Broker, batch_size: usize) {
    const MESSAGES: usize = 2_000;
    const DEAD: usize = 9;

    let database = prepared().await;
    broker.publish(&numbered(0..MESSAGES, MESSAGES)).await;
    let recovered = CancellationToken::new();
    let handler = async |transaction, delivery| {
        anyhow::ensure!(recovered.is_cancelled(), "503 Service Unavailable");
        work(transaction, delivery).await
    };
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_batches(batch_size, Duration::from_millis(10));
    let health = consumer.health();

    let mut letters = Vec::new();
    let script = async {
        paused(&health, "the handler failed: 503 Service Unavailable").await;
        recovered.cancel();
        let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
        worked(&database, MESSAGES - DEAD).await;
        letters = receive_all(&mut dead, DEAD).await;
        dead.close().await;
        working(&health).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, handler).await.unwrap();

    let mut ids: Vec<i32> = database.value("select array_agg(id::int) from work").await;
    for letter in letters {
        ids.push(letter.header(ID_HEADER).unwrap().parse().unwrap());
    }
    ids.sort_unstable();
    assert!(ids.into_iter().eq(0..MESSAGES as i32));
}

pub(super) async fn bad_messages_become_dead_letters_and_do_not_stop_the_good_ones(
    broker: impl Broker,
) {
    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    for batch_size in [1, 50] {
        let database = prepared().await;
        let rejects = CancellationToken::new();
        let handler = async |transaction, delivery| match work(transaction, delivery).await {
            Err(error) if rejects.is_cancelled() => Err(Failure::reject(error).into()),
            result => result,
        };
        let script = async {
            let alone = poison(0..1);
            let among_good = [numbered(0..10, 10), poison(1..2), numbered(10..20, 20)].concat();
            for messages in [alone, among_good] {
                broker.publish(&messages).await;
                let letter = dead_letter(&mut dead).await;
                let reason = letter.header(REASON_HEADER);
                assert_eq!(reason, Some("the handler failed: attempt 3"));
            }

            let in_a_row = [poison(2..32), numbered(20..120, 120)].concat();
            broker.publish(&in_a_row).await;
            worked(&database, 120).await;
            rejects.cancel();
            for letter in receive_all(&mut dead, 30).await {
                assert_eq!(letter.payload, b"poison");
            }
            broker.drained().await;
        };

        consumer(&database.pool)
            .with_attempts(3)
            .with_batches(batch_size, Duration::from_millis(10))
            .run(broker.source().await, script, handler)
            .await
            .unwrap();
        assert_eq!(
            database.value::<i64>("select count(*) from work").await,
            120
        );
        broker.clear().await;
    }
    dead.close().await;
}

pub(super) async fn good_messages_flow_through_a_backlog_in_which_half_are_bad(
    broker: impl Broker,
) {
    // Twelve bad messages in a row are enough for a pause.
    let is_bad = |id| id % 24 < 12;
    // With so small a prefetch, concurrent batches could commit all its good messages before the
    // bad ones have failed. See "If the consumer stays paused" in `docs/retries.md`.
    let configure = |_: &_, consumer: Consumer| consumer.with_concurrency(1);
    consume_backlog(broker, BACKLOG, is_bad, configure).await;
}

pub(super) async fn keys_stay_in_order_in_a_backlog_in_which_a_fifth_is_bad<B: Broker>(broker: B) {
    consume_backlog(broker, 16, |id| id % 5 == 0, B::ordered).await;
}

const BACKLOG: usize = 120;

/// Consumes a backlog of four times the prefetch, with and without batches. Asserts that each good
/// message is processed once, and that each bad one is dead-lettered while good ones keep coming.
async fn consume_backlog<B: Broker>(
    broker: B,
    keys: usize,
    is_bad: fn(usize) -> bool,
    configure: fn(&B, Consumer) -> Consumer,
) {
    let mut backlog = numbered(0..BACKLOG, keys);
    let bad: Vec<usize> = (0..BACKLOG).filter(|id| is_bad(*id)).collect();
    for id in &bad {
        backlog[*id].payload = "poison".into();
    }

    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    for batch_size in [1, 10] {
        let database = prepared().await;
        broker.publish(&backlog).await;
        let (mut letters, mut good) = (Vec::new(), BACKLOG - bad.len());
        let script = async {
            for step in 1..=6 {
                worked(&database, good * step / 6).await;
            }
            let is_complete = CancellationToken::new();
            let collect = async {
                letters = receive_all(&mut dead, bad.len()).await;
                is_complete.cancel();
            };
            // This ends with `collect`, which waits only so long for each dead letter.
            let trickle = async {
                while !is_complete.is_cancelled() {
                    let id = good + bad.len();
                    broker.publish(&numbered(id..id + 1, usize::MAX)).await;
                    good += 1;
                    worked(&database, good).await;
                }
            };
            tokio::join!(collect, trickle);
        };
        configure(&broker, consumer(&database.pool))
            .with_prefetch(BACKLOG / 4)
            .with_attempts(3)
            // The bad messages wait long enough to fill the prefetch.
            .with_backoff(Duration::from_millis(300), Duration::from_millis(300))
            .with_batches(batch_size, Duration::from_millis(10))
            .run(broker.source().await, script, work)
            .await
            .unwrap();

        assert_worked_once_in_order(&database, good).await;
        let id_of = |letter: &RawDelivery| letter.header(ID_HEADER).unwrap().parse().unwrap();
        let mut dead_ids: Vec<usize> = letters.iter().map(id_of).collect();
        dead_ids.sort_unstable();
        assert_eq!(dead_ids, bad);
        broker.clear().await;
    }
    dead.close().await;
}

pub(super) async fn a_pause_makes_room_in_a_full_prefetch_by_dead_lettering_suspects(
    broker: impl Broker,
) {
    let database = prepared().await;
    let (tried, failures) = (Mutex::new(HashSet::new()), Mutex::new(Vec::new()));
    let handler = async |transaction, delivery: Delivery| {
        // A message that has failed twice is known to the consumer as one that fails.
        if delivery.attempt > 1 || delivery.header("is-late").is_some() {
            tried.lock().unwrap().insert(delivery.id.clone());
        }
        // No message may use up its attempts before the pause has begun.
        if delivery.attempt > 1 && tried.lock().unwrap().len() < 15 {
            return Err(Failure::retry_after(Duration::from_millis(50), "not yet").into());
        }
        failures.lock().unwrap().push(delivery.id.clone());
        work(transaction, delivery).await
    };
    let have_failed = async |count: usize| {
        let is_reached = async || (tried.lock().unwrap().len() == count).then_some(());
        eventually("the failures", is_reached).await;
    };

    let script = async {
        // The commit of a good message makes these five suspect.
        broker.publish(&poison(0..5)).await;
        have_failed(5).await;
        broker.publish(&numbered(0..1, 1)).await;
        worked(&database, 1).await;

        // Ten of these pause the consumer and fill its prefetch. Two more need room, and so does
        // the good message behind them.
        let late = poison(5..17).into_iter();
        let late: Vec<_> = late.map(|bad| bad.with_header("is-late", "yes")).collect();
        broker.publish(&late).await;
        have_failed(17).await;
        broker.publish(&numbered(1..2, 1)).await;
        worked(&database, 2).await;
    };
    consumer(&database.pool)
        .with_prefetch(15)
        .with_attempts(10)
        .run(broker.source().await, script, handler)
        .await
        .unwrap();

    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    for letter in receive_all(&mut dead, 3).await {
        assert_eq!(letter.header("is-late"), None);
        let is_its_own = |id: &&MessageId| letter.header(ID_HEADER) == Some(id.as_str());
        assert!(failures.lock().unwrap().iter().filter(is_its_own).count() >= 10);
    }
    dead.close().await;
}
