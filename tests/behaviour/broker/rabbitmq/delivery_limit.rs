//! A quorum queue drops a message that has returned 20 times, whoever is at fault.

use super::*;

const OTHERS: usize = 1_500;
const CONSUMER_TIMEOUT_MS: i32 = 500;

const OUTAGE: Duration = Duration::from_millis(25 * CONSUMER_TIMEOUT_MS as u64);

async fn start_with_short_timeout() -> Rabbit {
    start_with(&[("x-consumer-timeout", CONSUMER_TIMEOUT_MS.into())]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_crashes_the_process_is_the_only_dead_letter() {
    crash(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_an_order_it_is_the_only_dead_letter_too_and_the_order_holds() {
    crash(true).await;
}

fn configured(pool: &PgPool, is_ordered: bool) -> Consumer {
    // After the crashes, a whole prefetch is processed one at a time. A small one saves time.
    let consumer = consumer(pool)
        .with_batches(50, Duration::ZERO)
        .with_prefetch(100);
    match is_ordered {
        true => consumer.ordered_by(key),
        false => consumer,
    }
}

/// A crash is a cut connection and a dropped run, so the consumer can hand nothing back.
async fn crash(is_ordered: bool) {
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
        let consumer = configured(&database.pool, is_ordered);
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
        configured(&database.pool, false)
            .run(broker.source().await, stop, handler)
            .await
            .unwrap();
        assert!(failed.is_cancelled());
    }
    let consumer = configured(&database.pool, false);
    consumer
        .run(broker.source().await, worked(&database, OTHERS), work)
        .await
        .unwrap();
    assert_worked_once_in_order(&database, OTHERS).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
}

/// Neither the order nor the broker lets these messages stay, so they become dead letters.
#[tokio::test(flavor = "multi_thread")]
async fn with_an_order_the_prefetched_messages_are_dead_letters_before_the_broker_drops_them() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..20, 2)).await;
    database.execute("alter table work rename to away").await;
    for _ in 0..20 {
        let failed = CancellationToken::new();
        let handler = async |transaction, delivery| {
            failed.cancel();
            work(transaction, delivery).await
        };
        let is_over = async || {
            (failed.is_cancelled() || broker.declare(DEAD_LETTERS).await >= 20).then_some(())
        };
        let stop = eventually("a failure, or all dead letters", is_over);
        let consumer = configured(&database.pool, true);
        consumer
            .run(broker.source().await, stop, handler)
            .await
            .unwrap();
    }
    assert!(broker.declare(DEAD_LETTERS).await >= 20);
}

/// One consumer loses its database, and one with an order loses its handler's table.
#[tokio::test(flavor = "multi_thread")]
async fn an_outage_of_25_consumer_timeouts_costs_no_message() {
    let outage = async |is_ordered: bool| {
        let (broker, database) = (start_with_short_timeout().await, prepared().await);
        let proxy = Proxy::start(database.options.get_port()).await;
        let pool = PgPoolOptions::new().acquire_timeout(Duration::from_secs(1));
        let pool = pool.connect_lazy_with(database.options.clone().port(proxy.port));
        // Afterwards, a busy machine must get through the prefetch within the short timeout.
        let consumer = configured(&pool, is_ordered).with_prefetch(20);
        let health = consumer.health();
        let script = async {
            let is_working = async || (health.status() == Status::Working).then_some(());
            eventually("the start", is_working).await;
            match is_ordered {
                true => database.execute("alter table work rename to away").await,
                false => proxy.cut(),
            }
            broker.publish(&numbered(0..OTHERS, 10)).await;
            // The first timeouts return the prefetch. With an order, one message then stays in
            // memory. Without one, messages keep moving to the back.
            let stays = async || (health.waiting().1 > OUTAGE).then_some(());
            match is_ordered {
                true => eventually("25 timeouts without a return", stays).await,
                false => tokio::time::sleep(2 * OUTAGE).await,
            }
            proxy.restore();
            database
                .execute("alter table if exists away rename to work")
                .await;
            worked(&database, OTHERS).await;
        };
        consumer
            .run(broker.source().await, script, work)
            .await
            .unwrap();
        assert_worked_once_in_order(&database, OTHERS).await;
        assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
    };
    tokio::join!(outage(false), outage(true));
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
