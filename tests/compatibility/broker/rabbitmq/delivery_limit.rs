//! A quorum queue drops a message that has returned 20 times, whoever is at fault.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

const OTHERS: usize = 1_500;
const CONSUMER_TIMEOUT_MS: i32 = 500;

const OUTAGE: Duration = Duration::from_millis(25 * CONSUMER_TIMEOUT_MS as u64);

async fn start_with_short_timeout() -> Rabbit {
    start_with(&[("x-consumer-timeout", CONSUMER_TIMEOUT_MS.into())]).await
}

fn configured(pool: &PgPool) -> Consumer {
    // After the crashes, a whole prefetch is processed one at a time. A small one saves time.
    consumer(pool)
        .with_batches(50, Duration::ZERO)
        .with_prefetch(100)
}

/// A crash is a cut connection and a dropped run, so the consumer can hand nothing back.
#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_crashes_the_process_is_the_only_dead_letter() {
    let (broker, database) = (start().await, prepared().await);
    let mut messages = numbered(0..OTHERS, 10);
    messages.insert(20, message("guilty", "crash").with_header("key", "0"));
    broker.publish(&messages).await;
    let mut crashes = 0;
    while crashes < 30 {
        let crashed = CancellationToken::new();
        let handler = async |transaction, delivery: Delivery| {
            if delivery.id == "guilty" {
                broker.set_reachable(false);
                crashed.cancel();
                pending::<()>().await;
            }
            work(transaction, delivery).await
        };
        let consumer = configured(&database.pool);
        let done = async {
            worked(&database, OTHERS).await;
            let is_stored = async || (broker.declare(DEAD_LETTERS).await > 0).then_some(());
            eventually("a dead letter", is_stored).await;
        };
        let run = consumer.run(broker.source().await, done, handler);
        if let Some(result) = crashed.run_until_cancelled(run).await {
            result.unwrap();
            break;
        }
        crashes += 1;
        let is_back = async || {
            let done = database.value::<i64>("select count(*) from work").await as u64;
            (broker.unacknowledged().await + done > OTHERS as u64).then_some(())
        };
        eventually("the return of all messages", is_back).await;
        broker.set_reachable(true);
    }
    assert!((5..20).contains(&crashes), "{crashes}");
    assert_worked_once_in_order(&database, OTHERS).await;
    let mut dead = connected(broker.source_of(DEAD_LETTERS, QUEUE).await).await;
    let letter = receive(&mut dead, PATIENCE).await.unwrap();
    assert_eq!(letter.header("inboxd-id"), Some("guilty"));
    assert!(
        receive(&mut dead, Duration::from_millis(500))
            .await
            .is_none()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn thirty_starts_with_a_wrong_column_in_the_handler_cost_no_message() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..OTHERS, 10)).await;
    for _ in 0..30 {
        let failed = CancellationToken::new();
        let handler = async |mut transaction: HandlerTransaction, _| {
            let result = sqlx::query("select typo from work")
                .execute(&mut *transaction)
                .await;
            failed.cancel();
            result.map(drop)
        };
        let stop = timeout(PATIENCE, failed.cancelled());
        configured(&database.pool)
            .run(broker.source().await, stop, handler)
            .await
            .unwrap();
        assert!(failed.is_cancelled());
    }
    let consumer = configured(&database.pool);
    consumer
        .run(broker.source().await, worked(&database, OTHERS), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, OTHERS).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn thirty_restarts_of_a_paused_consumer_cost_no_message() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..OTHERS, 10)).await;
    for _ in 0..30 {
        let calls = AtomicUsize::new(0);
        let handler = async |_, _| {
            calls.fetch_add(1, Ordering::SeqCst);
            Err("503 Service Unavailable")
        };
        // One at a time, these calls reach beyond the ten failures that begin the pause.
        let is_paused = async || (calls.load(Ordering::SeqCst) >= 12).then_some(());
        consumer(&database.pool)
            .with_prefetch(100)
            .run(
                broker.source().await,
                eventually("a pause", is_paused),
                handler,
            )
            .await
            .unwrap();
    }

    configured(&database.pool)
        .run(broker.source().await, worked(&database, OTHERS), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, OTHERS).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_25_consumer_timeouts_costs_no_message() {
    let (broker, database) = (start_with_short_timeout().await, prepared().await);
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new().acquire_timeout(Duration::from_secs(1));
    let pool = pool.connect_lazy_with(database.options.clone().port(proxy.port));
    // Afterwards, a busy machine must get through the prefetch within the short timeout.
    let consumer = configured(&pool).with_prefetch(20);
    let health = consumer.health();
    let script = async {
        working(&health).await;
        proxy.cut();
        broker.publish(&numbered(0..OTHERS, 10)).await;
        // The first timeouts return the prefetch. Then messages keep moving to the back.
        tokio::time::sleep(2 * OUTAGE).await;
        proxy.restore();
        worked(&database, OTHERS).await;
    };

    consumer
        .run(broker.source().await, script, work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, OTHERS).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_postponed_across_many_restarts_holds_up_no_other() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&[message("late", "sound")]).await;
    for round in 0..22 {
        broker.publish(&[message(round, "sound")]).await;
        let postponed = CancellationToken::new();
        let handler = async |transaction, delivery: Delivery| {
            if delivery.id != "late" {
                return work(transaction, delivery).await;
            }
            postponed.cancel();
            Err(Failure::retry_after(10 * PATIENCE, "not yet").into())
        };
        let stop = async {
            worked(&database, round + 1).await;
            timeout(PATIENCE, postponed.cancelled()).await.unwrap();
        };
        consumer(&database.pool)
            .run(broker.source().await, stop, handler)
            .await
            .unwrap();
    }
    let run = consumer(&database.pool).run(broker.source().await, worked(&database, 23), work);
    run.await.unwrap();
    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_waits_for_a_retry_survives_twenty_lost_connections() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&poison(0..1)).await;
    let consumer = consumer(&database.pool).with_backoff(10 * PATIENCE, 10 * PATIENCE);
    let health = consumer.health();
    let script = async {
        for round in 0..20 {
            broker.publish(&numbered(round..round + 1, 1)).await;
            worked(&database, round + 1).await;
            broker.set_reachable(false);
            let is_revoked = async || (health.waiting().messages == 0).then_some(());
            eventually("the return of the message", is_revoked).await;
            broker.set_reachable(true);
        }
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();

    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
    let is_back = async || (broker.unacknowledged().await > 0).then_some(());
    eventually("the message in its queue", is_back).await;
}
