//! Messages per second, beside a consumer written by hand with the broker's client. A benchmark,
//! not a test:
//!
//! ```sh
//! cargo test --release --all-features --test behaviour throughput -- --ignored --nocapture --test-threads 1
//! ```

use std::{
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use inboxd::consumer::BoxError;
use sqlx::{PgConnection, PgPool};
use tokio::sync::Notify;
use uuid::Uuid;

use super::{Broker, CONCURRENCY, QUEUE, consumer};
use crate::{consumer::create_tables, support::database};

const MESSAGES: usize = 5_000;
const ROUNDS: usize = 3;

async fn work(connection: &mut PgConnection) -> Result<(), BoxError> {
    sqlx::query("insert into work values (gen_random_uuid())")
        .execute(connection)
        .await?;
    Ok(())
}

async fn process_by_hand(pool: &PgPool, id: Uuid) -> Result<(), BoxError> {
    let mut transaction = pool.begin().await?;
    let insert = sqlx::query(
        "insert into inbox (message_id, topic) values ($1, 'orders') on conflict do nothing",
    );
    if insert
        .bind(id)
        .execute(&mut *transaction)
        .await?
        .rows_affected()
        == 1
    {
        work(&mut transaction).await?;
    }
    Ok(transaction.commit().await?)
}

pub(super) async fn compare<B: Broker>(broker: B) {
    let database = database().await;
    create_tables(&database).await;
    let (processed, all) = (AtomicUsize::new(0), Notify::new());
    // Without the time until a consumer gets its first message. Kafka lets it join a group first.
    let start = Mutex::new(Instant::now());
    let count = || match processed.fetch_add(1, Ordering::Relaxed) % MESSAGES {
        0 => *start.lock().unwrap() = Instant::now(),
        number if number == MESSAGES - 1 => all.notify_one(),
        _ => {}
    };
    let mut rates = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (rates, by_hand) in rates.iter_mut().zip([true, false]) {
            let ids: Vec<_> = (0..MESSAGES).map(|_| Uuid::new_v4().to_string()).collect();
            for ids in ids.chunks(100) {
                futures_util::future::join_all(ids.iter().map(|id| broker.publish(Some(id), id)))
                    .await;
            }
            if by_hand {
                let process = async |id| {
                    process_by_hand(&database.pool, id).await.unwrap();
                    count();
                };
                tokio::select! {
                    () = broker.consume_by_hand(process) => unreachable!("the queue is open"),
                    () = all.notified() => {}
                }
            } else {
                let consumer = consumer(&database.pool).with_concurrency(CONCURRENCY);
                let handler = async |mut transaction: inboxd::consumer::HandlerTransaction, _| {
                    work(&mut transaction).await?;
                    count();
                    Ok(())
                };
                consumer
                    .run(broker.source(QUEUE).await, all.notified(), handler)
                    .await;
            }
            rates.push(MESSAGES as f64 / start.lock().unwrap().elapsed().as_secs_f64());
        }
    }
    let [by_hand, inboxd] = rates.map(|mut rates| {
        rates.sort_by(f64::total_cmp);
        rates[ROUNDS / 2]
    });
    println!(
        "{}: {by_hand:.0}/s by hand, {inboxd:.0}/s with inboxd",
        std::any::type_name::<B::Source>()
    );
}
