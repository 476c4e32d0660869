//! Eight consumers get the same messages, while handlers fail and panic, calls are dropped and
//! sessions are killed. All faults follow the progress of the calls and not the clock, so a busy
//! machine gets the same storm as an idle one.

use std::{
    collections::VecDeque, future::poll_fn, panic::AssertUnwindSafe, pin::pin, sync::Arc,
    task::Poll,
};

use fastrand::Rng;
use futures_util::FutureExt;
use tokio::{sync::Notify, task::JoinSet};

use super::*;
use crate::support::seed;

const MESSAGES: i64 = 150;

/// A consumer needs about three calls for each message.
const MAX_CALLS: i64 = 30 * MESSAGES;

/// Sessions are killed after one in this many calls.
const CALLS_PER_KILL: u32 = 40;

#[tokio::test(flavor = "multi_thread")]
async fn every_message_is_processed_once_whatever_fails() {
    let database = database().await;
    let inbox = create_tables(&database)
        .await
        .with_lock_timeout(Duration::from_millis(200));
    let pool = pool(&database, 8).await;
    let (kill, stop) = (Arc::new(Notify::new()), CancellationToken::new());
    let killer = tokio::spawn(kill_sessions(database.clone(), kill.clone(), stop.clone()));
    let consumers = (0..8).map(|number| {
        let random = Rng::with_seed(seed() << 3 | number);
        consume(inbox.clone(), pool.clone(), kill.clone(), random)
    });
    let dropped_calls = JoinSet::from_iter(consumers).join_all().await;
    stop.cancel();
    assert!(killer.await.unwrap() > 0);
    assert!(dropped_calls.iter().sum::<u32>() > 0);
    let counts = "select array[count(*), count(distinct message_id)] from work";
    assert_eq!(database.value::<Vec<i64>>(counts).await, [MESSAGES; 2]);
}

/// Kills the two oldest sessions at each request, and returns how many it has killed.
async fn kill_sessions(database: Database, request: Arc<Notify>, stop: CancellationToken) -> i64 {
    let kill = "select count(pg_terminate_backend(pid)) from (
        select pid from pg_stat_activity
        where datname = current_database() and pid <> pg_backend_pid()
        order by backend_start limit 2) as victims";
    let (mut session, mut killed) = (database.connect().await, 0);
    while stop.run_until_cancelled(request.notified()).await.is_some() {
        let count = sqlx::query_scalar::<_, i64>(kill).fetch_one(&mut session);
        killed += count.await.unwrap();
    }
    killed
}

/// Delivers each message until it was acknowledged twice. Returns how many calls it has dropped.
async fn consume(inbox: Inbox, pool: PgPool, kill: Arc<Notify>, mut random: Rng) -> u32 {
    let mut numbers = Vec::from_iter(0..MESSAGES);
    random.shuffle(&mut numbers);
    let mut queue = VecDeque::from(numbers.repeat(2));
    let mut dropped_calls = 0;
    for _ in 0..MAX_CALLS {
        let Some(number) = queue.pop_front() else {
            return dropped_calls;
        };
        let message = message(&number.to_string());
        let fault = random.u32(0..20);
        let handling = inbox.process(&pool, &message, async |transaction| {
            work(transaction, &message.id).await?;
            match fault {
                0 => Err(BoxError::from("a failure")),
                1 => panic!("a panic of a handler"),
                _ => Ok(()),
            }
        });
        let call = AssertUnwindSafe(handling).catch_unwind();
        let result = drop_after(random.u32(0..60), call).await;
        dropped_calls += u32::from(result.is_none());
        if !matches!(result, Some(Ok(Ok(_)))) {
            queue.push_back(number);
        }
        if random.u32(0..CALLS_PER_KILL) == 0 {
            kill.notify_one();
        }
    }
    panic!("{} deliveries are left", queue.len());
}

/// Runs a call, but drops it as soon as it has to wait more than this many times.
async fn drop_after<T>(mut waits: u32, call: impl Future<Output = T>) -> Option<T> {
    let mut call = pin!(call);
    poll_fn(|context| match call.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending if waits == 0 => Poll::Ready(None),
        Poll::Pending => {
            waits -= 1;
            Poll::Pending
        }
    })
    .await
}
