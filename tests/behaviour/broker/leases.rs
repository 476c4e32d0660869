//! A consumer keeps a connection from one message to the next. Neither its handlers nor the other
//! users of the pool may suffer from that. `compatibility/broker/round_trips.rs` has the gain.

use std::sync::{Mutex, Once};

use inboxd::consumer::{Isolation, broker::MemorySource};
use sqlx::Executor;
use tokio::{
    sync::{Notify, Semaphore},
    time::sleep,
};

use super::{rules::consume, *};
use crate::support::{Loss, ServerSide};

/// A pool that resets each connection which is returned to it.
fn resetting_pool(database: &Database, connections: u32) -> PgPool {
    PgPoolOptions::new()
        .min_connections(connections)
        .max_connections(connections)
        .after_release(|connection, _| {
            Box::pin(async { connection.execute("reset all").await.map(|_| true) })
        })
        .connect_lazy_with(database.options.clone().application_name(""))
}

/// The most messages that a connection of a [`resetting_pool`] processes without a return to it.
async fn longest_lease(consumer: Consumer, handler_time: Duration) -> usize {
    let lengths = Mutex::new(Vec::new());
    let handler = async |mut transaction: HandlerTransaction, _| {
        let count = "select set_config(
            'application_name', current_setting('application_name') || 'x', false)";
        let tally: String = sqlx::query_scalar(count)
            .fetch_one(&mut *transaction)
            .await?;
        lengths.lock().unwrap().push(tally.len());
        sleep(handler_time).await;
        Ok(())
    };
    assert_eq!(consume(consumer, numbered(0..8, 1), handler).await, [""; 0]);
    lengths.into_inner().unwrap().into_iter().max().unwrap()
}

#[tokio::test]
async fn a_connection_is_returned_after_each_slow_message_even_if_others_are_idle() {
    let database = prepared().await;
    let consumer = consumer(&resetting_pool(&database, 4)).with_concurrency(1);
    assert_eq!(longest_lease(consumer, Duration::from_millis(100)).await, 1);
}

#[tokio::test]
async fn waiting_for_the_next_message_does_not_lengthen_a_lease() {
    let database = prepared().await;
    // Each message arrives only after the previous one has been acknowledged.
    let consumer = consumer(&resetting_pool(&database, 4)).with_prefetch(1);
    assert!(longest_lease(consumer, Duration::from_millis(25)).await <= 4);
}

#[tokio::test]
async fn the_last_connection_of_a_pool_does_not_wait_for_a_message() {
    let database = prepared().await;
    let consumer = consumer(&resetting_pool(&database, 1)).with_prefetch(1);
    assert_eq!(longest_lease(consumer, Duration::ZERO).await, 1);
}

#[tokio::test]
async fn a_consumer_that_has_become_idle_holds_no_connection() {
    let database = prepared().await;
    let pool = PgPool::connect_lazy_with(database.options.clone());
    let memory = MemorySource::new(numbered(0..20, 1));
    let source = Paced(memory.clone(), || async {
        if memory.acknowledged() == 20 {
            pending().await
        }
    });
    let idle = eventually("the return of all connections", async || {
        let are_all_back = pool.num_idle() == pool.size() as usize;
        (memory.acknowledged() == 20 && are_all_back).then_some(())
    });
    let consumer = consumer(&pool).with_prefetch(1);
    consumer.run(source, idle, work).await.unwrap();
}

#[tokio::test]
async fn a_connection_returns_to_the_pool_without_a_complaint_of_the_server() {
    let server = Server::start(&[]);
    let database = prepare(server.database().await).await;
    let pool = PgPool::connect_lazy_with(database.options.clone());

    // The run ends as soon as the connection has begun to wait. Behind the blocked key, the answer
    // to its rollback is still on the way.
    for (id, blocked) in [Vec::new(), blocked_key()].into_iter().enumerate() {
        let stop = CancellationToken::new();
        let handler = async |transaction, delivery: Delivery| {
            if delivery.payload == b"postponed" {
                return Err(Failure::retry_after(PATIENCE, "not yet").into());
            }
            stop.cancel();
            work(transaction, delivery).await
        };
        let source = MemorySource::new([blocked, numbered(id..id + 1, 1)].concat());
        let consumer = consumer(&pool).with_concurrency(1).ordered_by(key);
        let run = consumer.run(source, stop.cancelled(), handler);
        timeout(PATIENCE, run).await.unwrap().unwrap();
    }

    let are_all_back = async || (pool.num_idle() == pool.size() as usize).then_some(());
    eventually("the return of all connections", are_all_back).await;
    assert_worked_once_in_order(&database, 2).await;
    let log = server.log();
    assert!(!log.contains("ERROR") && !log.contains("WARNING"), "{log}");
}

#[tokio::test]
async fn a_connection_that_dies_while_it_waits_costs_no_attempt_and_no_retry() {
    let database = prepared().await;
    // No connection can die in the pool, where the consumer has no part in its replacement.
    let pool = PgPoolOptions::new()
        .after_release(|_, _| Box::pin(async { Ok(false) }))
        .connect_lazy_with(database.options.clone());
    let handler = async |mut transaction: HandlerTransaction, delivery| {
        transaction.execute("set idle_session_timeout = 1").await?;
        work(transaction, delivery).await
    };
    let source = Paced(MemorySource::new(numbered(0..10, 1)), || {
        sleep(Duration::from_millis(8))
    });

    // A retry would come too late.
    let consumer = consumer(&pool)
        .with_backoff(10 * PATIENCE, 10 * PATIENCE)
        .with_prefetch(1);
    let run = consumer.run(source, sleep(PATIENCE), handler);
    run.await.unwrap();
    assert_worked_once_in_order(&database, 10).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_connection_that_goes_silent_while_it_waits_costs_no_attempt() {
    let database = prepared().await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPool::connect_lazy_with(database.options.clone().port(proxy.port));
    let once = Once::new();
    let handler = async |transaction, delivery| {
        // A busy machine may give the connection up instead, which also begins a transaction.
        once.call_once(|| proxy.silence_at(Loss::Request("begin"), ServerSide::Open));
        work(transaction, delivery).await
    };

    let consumer = consumer(&pool).with_attempts(1).with_prefetch(1);
    assert_eq!(consume(consumer, numbered(0..3, 1), handler).await, [""; 0]);
    assert!(!proxy.is_silence_pending());
    assert_worked_once_in_order(&database, 3).await;
}

/// Sends messages during the previous commit and after it. Returns the ids of those whose
/// transaction has begun before they were sent, or does not see what their producer has committed.
async fn older_transactions(
    database: &Database,
    inbox: Inbox,
    blocked: &[RawDelivery],
) -> Vec<String> {
    let (is_handled, older) = (Notify::new(), Mutex::new(Vec::new()));
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        if delivery.payload == b"postponed" {
            return Err(Failure::retry_after(PATIENCE, "not yet").into());
        }
        let check = "select exists (select from sent where id = $1 and at <= now())";
        let check = sqlx::query_scalar(check).bind(delivery.id.as_str());
        let is_younger: bool = check.fetch_one(&mut *transaction).await?;
        if !is_younger {
            older.lock().unwrap().push(delivery.id.to_string());
        }
        record(transaction, delivery).await?;
        is_handled.notify_one();
        anyhow::Ok(())
    };

    let permits = Semaphore::new(blocked.len());
    let memory = MemorySource::new([blocked, &numbered(0..6, 1)].concat());
    let source = Paced(memory, || async {
        permits.acquire().await.unwrap().forget()
    });
    let produce = async {
        for id in 0..6 {
            let send = format!("insert into sent values ({id}, clock_timestamp())");
            database.execute(&send).await;
            permits.add_permits(1);
            timeout(PATIENCE, is_handled.notified()).await.unwrap();
            sleep(Duration::from_millis([5, 25][id % 2])).await;
        }
    };

    let pool = PgPool::connect_lazy_with(database.options.clone());
    let consumer = consumer_of("billing", inbox, &pool)
        .with_concurrency(1)
        .ordered_by(key);
    consumer.run(source, produce, handler).await.unwrap();
    database
        .execute("delete from inbox; delete from sent")
        .await;
    older.into_inner().unwrap()
}

#[tokio::test]
async fn at_no_isolation_level_is_a_transaction_older_than_its_message() {
    let database = prepared().await;
    let slow_commits = "create table sent (id text, at timestamptz);
        create function delay() returns trigger language plpgsql
            as $$ begin perform pg_sleep(0.02); return null; end $$;
        create constraint trigger delay after insert on work
            initially deferred for each row execute function delay()";
    database.execute(slow_commits).await;

    let inboxes = [
        inbox("inbox"),
        inbox("inbox").with_isolation(Isolation::RepeatableRead),
        inbox("inbox").with_isolation(Isolation::Serializable),
    ];
    for (level, inbox) in inboxes.into_iter().enumerate() {
        for blocked in [Vec::new(), blocked_key()] {
            let older = older_transactions(&database, inbox.clone(), &blocked).await;
            assert_eq!(older, [""; 0], "level {level}, {} blocked", blocked.len());
        }
    }
}
