//! Harmless situations that look like a silent connection, because nothing commits for a while.

use std::sync::atomic::{AtomicUsize, Ordering};

use inboxd::consumer::broker::MemorySource;
use sqlx::Executor;
use tokio::time::sleep;

use super::{
    health::trickle,
    rules::consume,
    silence::{Gated, pool_of_one},
    *,
};

/// Longer than the consumer needs to test the server and to report the result.
const DELAY: Duration = Duration::from_secs(20);
const LIMIT: Duration = Duration::from_secs(28);
/// Its `statement_timeout` is shorter than [`DELAY`], but must not end the wait for a standby.
const SHORT_LIMIT: Duration = Duration::from_secs(18);
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::test]
#[ignore = "slow"]
async fn slow_work_and_idleness_cause_no_retry_no_pause_and_no_further_sessions() {
    // Only a transaction that asks for it waits for the standby.
    let primary = Server::start(&[
        ("synchronous_standby_names", "*"),
        ("synchronous_commit", "local"),
    ]);
    let standby = primary.standby();
    let database = prepare(primary.database().await).await;
    let roles = "create role slow login in role postgres;
        create role limited login in role postgres connection limit 1;
        create role below_pool login in role postgres connection limit 1";
    database.execute(roles).await;

    tokio::join!(
        slow_handler(&database, "slow", 1, 0),
        slow_handler(&database, "limited", 1, 1),
        slow_handler(&database, "below_pool", 2, 3),
        slow_standby(&database, &standby, 2),
        idle_consumer(&database),
    );
    assert_worked_once_in_order(&database, 4).await;
    assert!(primary.log().contains("too many connections for role"));
}

/// A handler has the only connection, and sends nothing for most of its time limit.
async fn slow_handler(database: &Database, role: &str, pool_size: u32, id: usize) {
    let pool = PgPoolOptions::new()
        .max_connections(pool_size)
        .acquire_timeout(ACQUIRE_TIMEOUT)
        .connect_lazy_with(database.as_role(role).options);
    let handler = async |transaction, delivery| {
        sleep(DELAY).await;
        work(transaction, delivery).await
    };
    process_undisturbed(&pool, id, LIMIT, handler).await;

    let one = format!("select from pg_stat_activity where usename = '{role}' having count(*) = 1");
    database.wait_for(&one).await;
}

/// A commit waits for a synchronous standby, whose replay is paused for longer than the time limit.
async fn slow_standby(database: &Database, standby: &Server, id: usize) {
    let standby = Database::on_port(standby.port, "postgres");
    standby.execute("select pg_wal_replay_pause()").await;
    let (pool, _proxy) = pool_of_one(database, ACQUIRE_TIMEOUT).await;
    let handler = async |mut transaction: HandlerTransaction, delivery| {
        let wait_for_replay = "set local synchronous_commit = remote_apply";
        transaction.execute(wait_for_replay).await?;
        work(transaction, delivery).await
    };
    let resume = async {
        let waiting = "select from pg_stat_activity where wait_event = 'SyncRep'";
        database.wait_for(waiting).await;
        sleep(DELAY).await;
        database.wait_for(waiting).await;
        standby.execute("select pg_wal_replay_resume()").await;
    };
    tokio::join!(process_undisturbed(&pool, id, SHORT_LIMIT, handler), resume);
}

/// A consumer has no messages for longer than the server would keep its transaction.
async fn idle_consumer(database: &Database) {
    let (pool, proxy) = pool_of_one(database, PATIENCE).await;
    let consumer = consumer(&pool).with_timeout(Duration::from_secs(1));
    let health = consumer.health();
    let watch = never_pauses(&health, DELAY);
    consumer
        .run(trickle(Vec::new()), watch, work)
        .await
        .unwrap();
    assert_eq!(proxy.connections(), 1);
}

/// Processes one message, and checks that this takes one call of the handler and causes no pause.
async fn process_undisturbed(
    pool: &PgPool,
    id: usize,
    limit: Duration,
    handler: impl AsyncFn(HandlerTransaction, Delivery) -> anyhow::Result<()>,
) {
    let consumer = consumer(pool).with_timeout(limit);
    let (health, calls) = (consumer.health(), AtomicUsize::new(0));
    let source = MemorySource::new([message(id, "sound")]);
    let counting = |transaction, delivery| {
        calls.fetch_add(1, Ordering::SeqCst);
        handler(transaction, delivery)
    };
    let gate = CancellationToken::new();
    let watch = async {
        // Until its first connection is back, a pool with room would try to open a second one.
        working(&health).await;
        eventually("an idle connection", async || {
            (pool.num_idle() == 1).then_some(())
        })
        .await;
        gate.cancel();
        never_pauses(&health, PATIENCE).await;
    };
    consumer
        .run(Gated(source.clone(), gate.clone()), watch, counting)
        .await
        .unwrap();
    assert_eq!((calls.into_inner(), source.acknowledged()), (1, 1));
}

#[tokio::test]
async fn work_that_a_handler_moves_to_another_thread_holds_up_no_other_message() {
    let database = prepared().await;
    let (finish, finished) = std::sync::mpsc::channel();
    let finished = std::sync::Mutex::new(Some(finished));
    // The first message blocks its thread until the last one has reached its handler.
    let handler = async |transaction, delivery: Delivery| {
        if delivery.id == "0" {
            let finished = finished.lock().unwrap().take().unwrap();
            tokio::task::spawn_blocking(move || finished.recv_timeout(PATIENCE)).await??;
        } else if delivery.id == "19" {
            finish.send(())?;
        }
        work(transaction, delivery).await
    };

    let consumer = consumer(&database.pool)
        .with_concurrency(2)
        .with_attempts(1);
    assert_eq!(
        consume(consumer, numbered(0..20, 1), handler).await,
        [""; 0]
    );
    assert_worked_once_in_order(&database, 20).await;
}
