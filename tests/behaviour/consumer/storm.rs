//! Eight consumers get the same messages, while handlers fail and panic, calls are dropped and
//! sessions are killed.

use std::{collections::VecDeque, panic::AssertUnwindSafe, time::Instant};

use futures_util::FutureExt;
use rand::seq::SliceRandom;
use tokio::task::JoinSet;

use super::*;
use crate::support::PATIENCE;

const MESSAGES: i64 = 150;

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_processed_once_whatever_fails() {
    let database = database().await;
    let inbox = create_tables(&database)
        .await
        .with_lock_timeout(Duration::from_millis(200));
    let pool = pool(&database, 8).await;
    let stop = CancellationToken::new();
    let killer = tokio::spawn(kill_sessions(database.clone(), stop.clone()));
    let consumers = (0..8).map(|_| consume(inbox.clone(), pool.clone()));
    JoinSet::from_iter(consumers).join_all().await;
    stop.cancel();
    assert!(killer.await.unwrap() > 0);
    let counts = "select array[count(*), count(distinct message_id)] from work";
    assert_eq!(database.value::<Vec<i64>>(counts).await, [MESSAGES; 2]);
}

/// Returns how many sessions it has killed.
async fn kill_sessions(database: Database, stop: CancellationToken) -> i64 {
    let kill = "select count(pg_terminate_backend(pid)) from (
        select pid from pg_stat_activity
        where datname = current_database() and pid <> pg_backend_pid()
        order by random() limit 2) as victims";
    let (mut session, mut killed) = (database.connect().await, 0);
    while !stop.is_cancelled() {
        let count = sqlx::query_scalar::<_, i64>(kill).fetch_one(&mut session);
        killed += count.await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    killed
}

/// Delivers each message until it was acknowledged twice.
async fn consume(inbox: Inbox, pool: PgPool) {
    let mut numbers = Vec::from_iter(0..MESSAGES);
    numbers.shuffle(&mut rand::rng());
    let mut queue = VecDeque::from(numbers.repeat(2));
    let start = Instant::now();
    while let Some(number) = queue.pop_front() {
        assert!(start.elapsed() < PATIENCE, "{} are left", queue.len());
        let message = message(&number.to_string());
        let handling = inbox.process(&pool, &message, async |transaction| {
            work(transaction, &message.id).await?;
            match rand::random_range(0..20) {
                0 => Err(BoxError::from("a failure")),
                1 => panic!("a panic of a handler"),
                _ => Ok(()),
            }
        });
        let limit = Duration::from_millis(rand::random_range(1..100));
        let result = tokio::time::timeout(limit, AssertUnwindSafe(handling).catch_unwind()).await;
        if !matches!(result, Ok(Ok(Ok(_)))) {
            queue.push_back(number);
        }
    }
}
