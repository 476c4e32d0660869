//! The rules for a handler of whole batches.

use std::{
    panic::resume_unwind,
    sync::{Mutex, Once},
    time::Instant,
};

use inboxd::consumer::broker::MemorySource;
use sqlx::Executor;

use super::*;

/// What has happened in a run.
struct Run {
    calls: Vec<Call>,
    /// The ids of the dead letters.
    dead: Vec<String>,
}

struct Call {
    ids: Vec<usize>,
    at: Instant,
}

impl Run {
    fn sizes(&self) -> Vec<usize> {
        self.calls.iter().map(|call| call.ids.len()).collect()
    }
}

/// Consumes all messages in batches of 100. The handler records its work, and then calls `finish`.
async fn consume(
    consumer: Consumer,
    messages: Vec<RawDelivery>,
    finish: impl AsyncFn(HandlerTransaction, Vec<Delivery>) -> anyhow::Result<()>,
) -> Run {
    let (count, source) = (messages.len(), MemorySource::new(messages));
    let calls = Mutex::new(Vec::new());
    let handler = async |mut transaction, batch: Vec<Delivery>| {
        let number = |delivery: &Delivery| delivery.id.as_str().parse().unwrap();
        calls.lock().unwrap().push(Call {
            ids: batch.iter().map(number).collect(),
            at: Instant::now(),
        });
        record_batch(&mut transaction, &batch).await?;
        finish(transaction, batch).await
    };
    let consumer = consumer.ordered_by(key).with_batches(100, PATIENCE);
    let run = consumer.run_batches(source.clone(), pending::<()>(), handler);
    timeout(PATIENCE, run).await.unwrap().unwrap();

    assert_eq!(source.acknowledged(), count);
    let id = |letter: &RawDelivery| letter.header(ID_HEADER).unwrap().to_owned();
    Run {
        calls: calls.into_inner().unwrap(),
        dead: source.dead_letters().iter().map(id).collect(),
    }
}

fn contains(batch: &[Delivery], id: &str) -> bool {
    batch.iter().any(|delivery| delivery.id == id)
}

#[tokio::test]
async fn the_handler_gets_each_new_message_once_and_in_order_and_never_an_empty_batch() {
    let database = prepared().await;
    let calls_for = async |messages| {
        let run = consume(consumer(&database.pool), messages, async |_, _| Ok(())).await;
        Vec::from_iter(run.calls.into_iter().map(|call| call.ids))
    };

    assert_eq!(calls_for(numbered(2..5, 2)).await, [[2, 3, 4]]);
    let twice = [numbered(0..8, 2), numbered(0..8, 2)].concat();
    assert_eq!(calls_for(twice.clone()).await, [[0, 1, 5, 6, 7]]);
    assert!(calls_for(twice).await.is_empty());
    assert_eq!(database.value::<i64>("select count(*) from work").await, 8);
}

#[tokio::test]
async fn one_bad_message_in_a_hundred_is_the_only_dead_letter_and_uses_attempts_only_alone() {
    let database = prepared().await;
    for (fault, expected_calls_alone) in [
        ("fails", 3..=3),
        ("rejects", 1..=1),
        ("panics", 3..=3),
        ("ignores an error", 3..=3),
        // Up to 8 lost connections use up no attempt.
        ("ends its session", 4..=11),
    ] {
        let finish = async |mut transaction: HandlerTransaction, batch: Vec<Delivery>| {
            match fault {
                _ if !contains(&batch, "37") => {}
                "fails" => anyhow::bail!("a failure"),
                "rejects" => return Err(Failure::reject("malformed").into()),
                "panics" => resume_unwind(Box::new("a panic without a backtrace")),
                "ignores an error" => drop(transaction.execute("select 1 / 0").await),
                _ => {
                    let crash = "select pg_terminate_backend(pg_backend_pid())";
                    transaction.execute(crash).await?;
                }
            }
            Ok(())
        };
        let consumer = consumer(&database.pool).with_attempts(3);
        let run = consume(consumer, numbered(0..100, 7), finish).await;

        assert_eq!(run.dead, ["37"], "{fault}");
        assert_worked_once_in_order(&database, 99).await;
        let attempts: i32 = database.value("select max(attempt) from work").await;
        assert_eq!(attempts, 1, "{fault}");
        let alone = run.calls.iter().filter(|call| call.ids == [37]).count();
        assert!(expected_calls_alone.contains(&alone), "{fault}: {alone}");
        let sizes = run.sizes();
        assert!(sizes[0] == 100 && sizes.len() < 50, "{fault}: {sizes:?}");
        database
            .execute("delete from inbox; delete from work")
            .await;
    }
}

#[tokio::test]
async fn a_postponed_batch_waits_whole_and_if_that_recurs_both_halves_wait() {
    let database = prepared().await;
    let delay = Duration::from_millis(400);
    let finish = async |_, batch: Vec<Delivery>| match batch[0].attempt {
        1 | 2 => Err(Failure::retry_after(delay, "not yet").into()),
        _ => Ok(()),
    };
    let consumer = consumer(&database.pool).with_attempts(1);
    let run = consume(consumer, numbered(0..100, 100), finish).await;

    assert_eq!(run.sizes(), [100, 100, 50, 50]);
    for (earlier, later) in [(0, 1), (1, 2), (1, 3)] {
        assert!(run.calls[later].at - run.calls[earlier].at >= delay);
    }
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn a_message_that_keeps_postponing_its_batch_holds_up_only_its_own_key_in_the_end() {
    let database = prepared().await;
    let finish = async |_, batch: Vec<Delivery>| {
        // Six later messages have the key of message 37.
        let committed: i64 = database.value("select count(*) from work").await;
        if contains(&batch, "37") && committed < 93 {
            return Err(Failure::retry_after(Duration::from_millis(20), "not yet").into());
        }
        Ok(())
    };
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_concurrency(1);
    consume(consumer, numbered(0..100, 10), finish).await;
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn a_batch_stays_whole_through_an_outage_of_the_database() {
    let database = prepared().await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new()
        .acquire_timeout(Duration::from_millis(500))
        .connect_lazy_with(database.options.clone().port(proxy.port));
    let consumer = consumer(&pool).with_attempts(1);
    let (health, once) = (consumer.health(), Once::new());
    let finish = async |mut transaction: HandlerTransaction, _| {
        once.call_once(|| proxy.cut());
        transaction.execute("select").await?;
        Ok(())
    };
    let restore = async {
        eventually("the outage", async || once.is_completed().then_some(())).await;
        paused(&health, "not available").await;
        proxy.restore();
    };

    let (run, ()) = tokio::join!(consume(consumer, numbered(0..100, 7), finish), restore);
    assert_eq!(run.sizes(), [100, 100]);
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn if_every_batch_fails_the_consumer_pauses_and_dead_letters_nothing() {
    let database = prepared().await;
    let consumer = consumer(&database.pool);
    let (health, repaired) = (consumer.health(), CancellationToken::new());
    let finish = async |_, _| {
        anyhow::ensure!(repaired.is_cancelled(), "a broken deployment");
        Ok(())
    };
    let repair = async {
        paused(&health, "a broken deployment").await;
        repaired.cancel();
    };

    tokio::join!(consume(consumer, numbered(0..30, 30), finish), repair);
    assert_worked_once_in_order(&database, 30).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_batch_whose_statement_is_too_slow_is_halved_although_it_waits_for_its_own_locks() {
    let database = prepared().await;
    let slow_if_whole = async |mut transaction: HandlerTransaction, batch: Vec<Delivery>| {
        if batch.len() == 100 {
            transaction.execute("select pg_sleep(12)").await?;
        }
        Ok(())
    };
    let consumer = consumer(&database.pool).with_timeout(Duration::from_secs(3));
    let run = consume(consumer, numbered(0..100, 1), slow_if_whole).await;
    assert_eq!(run.dead, [""; 0]);
    assert_worked_once_in_order(&database, 100).await;
}
