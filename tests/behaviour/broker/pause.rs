//! A consumer whose messages all fail. `conformance` has the cases that need a broker.

use std::sync::atomic::{AtomicUsize, Ordering};

use inboxd::consumer::broker::MemorySource;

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
async fn a_paused_consumer_leaves_the_failing_service_alone_between_its_rounds() {
    let database = prepared().await;
    let calls = AtomicUsize::new(0);
    let handler = async |transaction, delivery| {
        calls.fetch_add(1, Ordering::SeqCst);
        work(transaction, delivery).await
    };
    let consumer = consumer(&database.pool)
        .with_backoff(10 * PATIENCE, 10 * PATIENCE)
        .with_concurrency(1);
    let health = consumer.health();

    let source = MemorySource::new(poison(0..100));
    let run = consumer.run(source, paused(&health, "in a row"), handler);
    run.await.unwrap();
    assert_eq!(calls.into_inner(), 10);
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
