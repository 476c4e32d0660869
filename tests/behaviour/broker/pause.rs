//! A consumer whose messages all fail. `conformance` has the cases that need a broker.

use std::sync::atomic::{AtomicUsize, Ordering};

use inboxd::consumer::{MessageId, broker::MemorySource};
use sqlx::Executor;

use super::{rules::consume, *};

#[tokio::test]
async fn a_migration_that_adds_a_required_column_pauses_the_consumer_until_it_is_fixed() {
    let database = prepared().await;
    database
        .execute("alter table work add region text not null")
        .await;
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let fix = async {
        paused(&health, "23502").await;
        database
            .execute("alter table work alter region set default 'north'")
            .await;
    };

    let (dead, ()) = tokio::join!(consume(consumer, numbered(0..200, 1), work), fix);
    assert_eq!(dead, [""; 0]);
    assert_worked_once_in_order(&database, 200).await;
}

#[tokio::test]
async fn a_duplicate_does_not_end_the_pause_and_a_rejection_is_final_in_it() {
    let database = prepared().await;
    consume(consumer(&database.pool), numbered(0..30, 1), work).await;
    let pairs = poison(0..30).into_iter().zip(numbered(0..30, 1));
    let source = MemorySource::new(pairs.flat_map(|(bad, duplicate)| [bad, duplicate]));

    let rejects = CancellationToken::new();
    let handler = async |_, _| {
        if rejects.is_cancelled() {
            return Err(Failure::reject("it is bad"));
        }
        Err::<(), _>(Failure::retry("it may be bad"))
    };
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_concurrency(1);
    let health = consumer.health();
    let remedy = async {
        paused(&health, "Failure::reject").await;
        let is_settled = async || (source.acknowledged() >= 30 + 9).then_some(());
        eventually("the duplicates and the first failures", is_settled).await;
        assert_eq!(source.dead_letters().len(), 9);
        rejects.cancel();
    };

    let run = consumer.run(source.clone(), pending::<()>(), handler);
    let (result, ()) = tokio::join!(timeout(PATIENCE, run), remedy);
    result.unwrap().unwrap();
    assert_eq!(source.dead_letters().len(), 30);
}

#[tokio::test]
async fn a_pause_delays_retries_but_not_first_attempts() {
    let database = prepared().await;
    let calls = AtomicUsize::new(0);
    let handler = async |transaction, delivery| {
        calls.fetch_add(1, Ordering::SeqCst);
        work(transaction, delivery).await
    };
    let consumer = consumer(&database.pool).with_backoff(10 * PATIENCE, 10 * PATIENCE);

    let source = MemorySource::new([poison(0..100), numbered(0..20, 1)].concat());
    // The good messages can overtake a bad one that is still waiting for a connection.
    let all_tried = async {
        worked(&database, 20).await;
        let has_tried_all = async || (calls.load(Ordering::SeqCst) >= 120).then_some(());
        eventually("a first attempt for each message", has_tried_all).await;
    };
    consumer.run(source, all_tried, handler).await.unwrap();
    assert_eq!(calls.into_inner(), 120);
}

#[tokio::test]
async fn rejections_and_postponements_do_not_pause_the_consumer() {
    let database = prepared().await;
    let handler = async |transaction, delivery: Delivery| {
        if delivery.payload == b"malformed" && delivery.attempt == 1 {
            return Err(Failure::retry_after(Duration::ZERO, "not yet").into());
        }
        work(transaction, delivery).await
    };
    let mut messages: Vec<_> = (0..20).map(|id| message(id, "malformed")).collect();
    messages.extend(poison(0..9));

    // A pause would last longer than the test waits.
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_backoff(10 * PATIENCE, 10 * PATIENCE);
    assert_eq!(consume(consumer, messages, handler).await.len(), 29);
}

#[tokio::test]
async fn a_default_of_the_inbox_that_fails_pauses_the_consumer_until_it_is_fixed() {
    let database = prepared().await;
    let migration = "alter table inbox add tenant int;
        alter table inbox alter tenant set default current_setting('timezone')::int";
    database.execute(migration).await;
    let consumer = consumer(&database.pool);
    let health = consumer.health();
    let fix = async {
        paused(&health, "22P02").await;
        database
            .execute("alter table inbox alter tenant drop default")
            .await;
    };

    let (dead, ()) = tokio::join!(consume(consumer, numbered(0..200, 1), work), fix);
    assert_eq!(dead.len(), 9);
    assert_worked_once_in_order(&database, 191).await;
}

/// Asserts that one message alone becomes a dead letter, and that a hundred cause a pause.
async fn assert_only_nine_are_set_aside(start: impl Fn() -> Consumer, cause: &str) {
    let dead = consume(start(), numbered(0..1, 1), work).await;
    assert!(dead[0].contains(cause), "{dead:?}");

    let consumer = start().with_backoff(Duration::from_millis(10), Duration::from_millis(100));
    let health = consumer.health();
    let mut messages = numbered(0..100, 1);
    for (sequence, message) in messages.iter_mut().enumerate() {
        message.position = Some(format!("nats:orders@1:{sequence}"));
    }
    let source = MemorySource::new(messages);
    let watch = async {
        paused(&health, cause).await;
        // The handler never sees these messages, so it cannot reject them.
        let status = format!("{:?}", health.status());
        assert!(!status.contains("Failure::reject"), "{status}");
        assert!(status.contains("with_pause_threshold(None)"), "{status}");
        let is_settled = async || (source.acknowledged() >= 9).then_some(());
        eventually("the first failures", is_settled).await;
    };
    consumer.run(source.clone(), watch, work).await.unwrap();
    assert_eq!(source.dead_letters().len(), 9);
    assert_eq!(source.acknowledged(), 9);
}

#[tokio::test]
async fn a_wrong_name_of_the_id_header_pauses_the_consumer() {
    let database = prepared().await;
    let start = || {
        let inbox = Inbox::new("inbox").unwrap();
        let misspelt = IdSource::header("evnet-id");
        Consumer::new("billing", inbox, database.pool.clone(), misspelt)
    };
    let cause = "no valid message id was found in the header \"evnet-id\"; check the consumer's \
        IdSource, or add a fallback";
    assert_only_nine_are_set_aside(start, cause).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_function_for_a_column_or_the_key_that_always_fails_pauses_the_consumer() {
    let database = prepared().await;
    let with_column = || {
        consumer(&database.pool).with_column("topic", |_| Err::<Option<&str>, _>("no topic".into()))
    };
    assert_only_nine_are_set_aside(with_column, "no topic").await;

    let ordered =
        || consumer(&database.pool).ordered_by(|_| std::panic::resume_unwind(Box::new("no key")));
    assert_only_nine_are_set_aside(ordered, "no key").await;
}

#[tokio::test]
async fn a_rejection_by_the_function_for_a_column_is_final() {
    let database = prepared().await;
    let consumer = consumer(&database.pool).with_column("topic", |_| {
        Err::<Option<&str>, _>(Failure::reject("no topic").into())
    });
    assert_eq!(consume(consumer, numbered(0..30, 1), work).await.len(), 30);
}

#[tokio::test]
async fn a_paused_consumer_dead_letters_a_message_that_arrives_rejected_on_its_first_turn() {
    let database = prepared().await;
    let consumer = consumer(&database.pool)
        .with_concurrency(1)
        .with_column("topic", |delivery| match delivery.id.as_str() {
            "rejected" => Err(Failure::reject("no topic").into()),
            _ => Ok(Some(QUEUE)),
        });
    let mut messages = poison(0..10);
    messages.push(message("rejected", "sound"));
    messages.push(message("next", "poison"));

    let stop = CancellationToken::new();
    let handler = async |transaction, delivery: Delivery| {
        if delivery.id == "next" {
            stop.cancel();
        }
        work(transaction, delivery).await
    };
    let source = MemorySource::new(messages);
    let run = consumer.run(source.clone(), stop.cancelled(), handler);
    timeout(PATIENCE, run).await.unwrap().unwrap();

    let dead = source.dead_letters();
    assert_eq!(dead.len(), 1);
    assert_eq!(dead[0].header(ID_HEADER), Some("rejected"));
}

#[tokio::test]
async fn held_messages_are_processed_once_the_function_for_a_column_works_again() {
    let database = prepared().await;
    let recovered = CancellationToken::new();
    let lookup = recovered.clone();
    let consumer = consumer(&database.pool)
        .ordered_by(key)
        .with_column("topic", move |_| {
            if lookup.is_cancelled() {
                return Ok(Some(QUEUE));
            }
            Err("no topic".into())
        });
    let health = consumer.health();
    let fix = async {
        paused(&health, "no topic").await;
        recovered.cancel();
    };

    let (dead, ()) = tokio::join!(consume(consumer, numbered(0..200, 4), work), fix);
    assert_eq!(dead.len(), 9);
    assert_worked_once_in_order(&database, 191).await;
}

#[tokio::test]
async fn redeliveries_of_messages_without_an_id_do_not_pause_the_consumer() {
    let database = prepared().await;
    let redeliveries = (0..5).cycle().take(20).map(|sequence| {
        let mut delivery = Delivery::new(QUEUE, "sound");
        delivery.position = Some(format!("nats:orders@1:{sequence}"));
        delivery
    });
    let dead = consume(consumer(&database.pool), redeliveries.collect(), work).await;
    assert_eq!(dead.len(), 20);
}

#[tokio::test]
async fn expired_ids_are_dead_lettered_and_ids_without_a_time_pause_the_consumer() {
    let database = database().await;
    let table = "create table inbox (message_id uuid primary key) partition by range (message_id)";
    database.execute(table).await;
    let start = || {
        let inbox = Inbox::new("inbox").unwrap().partitioned_by_message_id(7);
        let id_source = IdSource::header("event-id");
        Consumer::new("billing", inbox, database.pool.clone(), id_source).as_only_consumer()
    };

    let long_ago = "2020-01-01T00:00:00Z".parse().unwrap();
    let expired = (0..30)
        .map(|number| MessageId::from_event(long_ago, &number.to_string()).unwrap())
        .map(|id| message(id, "sound"))
        .collect();
    assert_eq!(consume(start(), expired, work).await.len(), 30);
    assert_only_nine_are_set_aside(start, "not a UUIDv7").await;
}

#[tokio::test]
async fn a_uuidv4_in_a_uuidv7_inbox_becomes_a_dead_letter_and_does_not_hold_up_its_key() {
    let database = database().await;
    let init = inboxd(&database, &["init", "--partition-by=message_id"]);
    init.run().await.success();
    let now = database.value("select now()").await;
    let good = |name| MessageId::from_event(now, name).unwrap().to_string();
    let uuidv4 = "3f2b8c1e-5d47-4a9b-8e60-7c1d2a9f4b35".to_owned();
    let messages = [good("a"), uuidv4, good("b")].map(|id| message(id, "sound"));

    let consumer = consumer(&database.pool)
        .ordered_by(|_| Some("one".into()))
        .with_batches(3, PATIENCE);
    let dead = consume(consumer, messages.into(), async |_, _| Ok(())).await;
    assert!(
        dead.len() == 1 && dead[0].contains("not a UUIDv7"),
        "{dead:?}"
    );
    assert_eq!(database.value::<i64>("select count(*) from inbox").await, 2);
}

#[tokio::test]
async fn a_pause_does_not_use_up_the_patience_for_a_blocked_message() {
    let database = prepared().await;
    let blocked_calls = AtomicUsize::new(0);
    let recovered = CancellationToken::new();
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        match delivery.id.as_str() {
            // It is blocked once before the pause, and once after it.
            "blocked" if blocked_calls.fetch_add(1, Ordering::SeqCst) < 2 => {
                transaction.execute("select from missing").await?;
            }
            "ends the pause" => recovered.cancel(),
            _ => anyhow::ensure!(recovered.is_cancelled(), "503 Service Unavailable"),
        }
        Ok(())
    };
    let mut messages = vec![message("blocked", "sound")];
    messages.extend(numbered(0..10, 1));
    messages.push(message("ends the pause", "sound"));

    // The pause lasts at least twice as long as the patience.
    let consumer = consumer(&database.pool)
        .with_concurrency(1)
        .with_backoff(Duration::from_secs(2), Duration::from_secs(2))
        .with_patience(Duration::from_millis(500));
    assert_eq!(consume(consumer, messages, handler).await, [""; 0]);
}

#[tokio::test]
async fn the_threshold_of_the_pause_can_be_changed_or_turned_off() {
    let database = prepared().await;
    let start = |threshold| {
        consumer(&database.pool)
            .with_attempts(1)
            .with_pause_threshold(threshold)
    };
    assert_eq!(consume(start(None), poison(0..50), work).await.len(), 50);

    let (consumer, source) = (start(Some(3)), MemorySource::new(poison(0..50)));
    let health = consumer.health();
    let run = consumer.run(source.clone(), paused(&health, "3 messages in a row"), work);
    run.await.unwrap();
    assert_eq!(source.dead_letters().len(), 2);
}
