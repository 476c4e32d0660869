//! The status of a consumer, and the limits for messages that wait.

use std::sync::Mutex;

use inboxd::consumer::{
    BoxError,
    broker::{MemoryReceipt, MemorySource, Received, SourceError, Waiting},
};
use sqlx::Executor;
use tokio::time::sleep;

use super::{rules::consume, *};

/// Delivers its messages with a pause before each, and then stays open.
pub(super) struct Trickle(MemorySource, Duration);

impl Source for Trickle {
    const SYSTEM: &'static str = "trickle";

    type Receipt = MemoryReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<MemoryReceipt>>, SourceError> {
        sleep(self.1).await;
        match self.0.next().await? {
            None => pending().await,
            next => Ok(next),
        }
    }

    async fn close(self) {}
}

pub(super) fn trickle(messages: Vec<RawDelivery>) -> Trickle {
    Trickle(MemorySource::new(messages), Duration::from_millis(20))
}

/// A broker that refuses every dead letter, and revokes all its deliveries at the token's signal.
/// It never confirms a disconnect.
struct Refusing<T>(T, CancellationToken);

impl Source for Refusing<Trickle> {
    const SYSTEM: &'static str = "refusing";

    type Receipt = Refusing<MemoryReceipt>;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<Self::Receipt>>, SourceError> {
        let next = self.0.next().await?;
        Ok(next.map(|next| Received::new(next.delivery, Refusing(next.receipt, self.1.clone()))))
    }

    async fn close(self) {
        pending().await
    }
}

impl Receipt for Refusing<MemoryReceipt> {
    async fn ack(self) -> Result<(), BoxError> {
        self.0.ack().await
    }

    async fn dead_letter(&self, _: &RawDelivery, _: &[(&str, String)]) -> Result<(), BoxError> {
        Err("too large".into())
    }

    fn is_revoked(&self) -> bool {
        self.1.is_cancelled()
    }
}

/// A handler that runs the payload of a message as SQL, unless it is "sound".
async fn run_payload(
    mut transaction: HandlerTransaction,
    delivery: Delivery,
) -> anyhow::Result<()> {
    if delivery.payload != b"sound" {
        let statement = String::from_utf8(delivery.payload.clone())?;
        transaction.execute(sqlx::AssertSqlSafe(statement)).await?;
    }
    record(transaction, delivery).await
}

#[tokio::test]
#[ignore = "slow"]
async fn blocked_messages_among_flowing_ones_are_counted_and_do_not_pause_the_consumer() {
    let database = prepared().await;
    let mut messages = numbered(0..120, 1);
    for message in messages.iter_mut().step_by(6) {
        message.payload = "select from missing".into();
    }
    let consumer = consumer(&database.pool);
    let (health, seen) = (consumer.health(), Mutex::new(Vec::new()));
    let watch = eventually("the other messages, and three seconds more", async || {
        seen.lock().unwrap().push(health.status());
        let done: i64 = database.value("select count(*) from work").await;
        let Waiting {
            messages, oldest, ..
        } = health.waiting();
        (done == 100 && messages == 20 && oldest > Duration::from_secs(6)).then_some(())
    });
    consumer
        .run(trickle(messages), watch, run_payload)
        .await
        .unwrap();
    let mut seen = seen.into_inner().unwrap();
    seen.retain(|status| *status != Status::Starting);
    seen.dedup();
    assert_eq!(seen, [Status::Working]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_postponed_key_that_fills_the_prefetch_pauses_the_consumer() {
    let database = prepared().await;
    let consumer = consumer(&database.pool).ordered_by(key).with_prefetch(10);
    let health = consumer.health();
    let handler = async |_, _| Err(Failure::retry_after(Duration::from_millis(300), "not yet"));
    let watch = async {
        paused(&health, "prefetch is full").await;
        for _ in 0..50 {
            sleep(Duration::from_millis(20)).await;
            assert!(matches!(health.status(), Status::Paused(_)));
        }
    };
    consumer
        .run(trickle(numbered(0..20, 1)), watch, handler)
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn an_idle_consumer_notices_that_the_database_is_away() {
    let database = prepared().await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new().acquire_timeout(Duration::from_secs(1));
    let consumer = consumer(&pool.connect_lazy_with(database.options.clone().port(proxy.port)));
    let health = consumer.health();
    let watch = async {
        worked(&database, 1).await;
        eventually("the ack", async || {
            (health.waiting().messages == 0).then_some(())
        })
        .await;
        proxy.cut();
        paused(&health, "not available").await;
    };
    consumer
        .run(trickle(numbered(0..1, 1)), watch, work)
        .await
        .unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_times_out_while_others_pass_is_dead_lettered_and_a_lock_wait_is_not() {
    let database = prepared().await;
    database.execute("create table locked ()").await;
    let mut owner = database.connect().await;
    owner.execute("begin; lock locked").await.unwrap();
    let options = database
        .options
        .clone()
        .options([("statement_timeout", "400")]);
    let pool = PgPoolOptions::new().connect_lazy_with(options);
    let mut messages = vec![
        message("slow", "select pg_sleep(60)"),
        message("locked", "select from locked"),
        message("deadlock", "do $$ begin raise deadlock_detected; end $$"),
    ];
    messages.extend(numbered(0..3_000, 1));
    let source = trickle(messages);
    let memory = source.0.clone();
    let watch = async {
        eventually("a dead letter", async || memory.dead_letters().pop()).await;
        sleep(Duration::from_secs(2)).await; // twice the patience, for the two others
    };
    let consumer = consumer(&pool)
        .with_attempts(1)
        .with_patience(Duration::from_secs(1));
    consumer.run(source, watch, run_payload).await.unwrap();
    let dead = memory.dead_letters();
    assert_eq!(
        dead.iter()
            .map(|letter| letter.header(ID_HEADER).unwrap())
            .collect::<Vec<_>>(),
        ["slow"]
    );
    assert!(dead[0].header(REASON_HEADER).unwrap().contains("57014"));
}

#[tokio::test]
async fn a_refused_dead_letter_is_reported_among_flowing_messages_until_it_is_revoked() {
    let database = prepared().await;
    let messages = [vec![message("large", "malformed")], numbered(0..5_000, 1)].concat();
    let revoked = CancellationToken::new();
    let consumer = consumer(&database.pool).with_shutdown_timeout(Duration::from_secs(1));
    let health = consumer.health();
    let watch = async {
        let cause = "could not move message \"large\"";
        paused(&health, cause).await;
        let done: i64 = database.value("select count(*) from work").await;
        worked(&database, done as usize + 10).await;
        paused(&health, cause).await;
        revoked.cancel();
        working(&health).await;
    };
    let source = Refusing(trickle(messages), revoked.clone());
    consumer.run(source, watch, work).await.unwrap();
}

#[tokio::test]
async fn an_outage_of_all_messages_does_not_use_up_the_patience() {
    let database = prepared().await;
    database.execute("alter table work rename to away").await;
    let consumer = consumer(&database.pool).with_patience(Duration::from_secs(1));
    let health = consumer.health();
    let repair = async {
        paused(&health, "42P01").await;
        database.execute("alter table away rename to work").await;
    };
    let (dead, ()) = tokio::join!(consume(consumer, numbered(0..5, 1), work), repair);
    assert_eq!(dead, [""; 0]);
}

#[tokio::test]
async fn with_default_settings_each_handler_can_take_a_second_connection() {
    let database = prepared().await;
    let pool = &database.pool;
    let consumer = consumer(pool);
    let handler = async |transaction, delivery| {
        // By now, as many handlers as the consumer allows hold their first connection.
        sleep(Duration::from_millis(200)).await;
        pool.execute("select").await?;
        work(transaction, delivery).await
    };
    consume(consumer, numbered(0..20, 1), handler).await;
    assert_worked_once_in_order(&database, 20).await;
}

#[tokio::test]
async fn the_shutdown_has_the_limit_that_is_set() {
    let database = prepared().await;
    let (started, source) = (
        CancellationToken::new(),
        MemorySource::new(numbered(0..1, 1)),
    );
    let consumer = consumer(&database.pool).with_shutdown_timeout(Duration::from_secs(3));
    let mut shutdown_at = None;
    let shutdown = async {
        started.cancelled().await;
        // From here on, the measured time does not depend on the machine's load.
        tokio::time::pause();
        shutdown_at = Some(tokio::time::Instant::now());
    };
    let run = consumer.run(source.clone(), shutdown, async |_, _| {
        started.cancel();
        pending::<anyhow::Result<()>>().await
    });
    timeout(PATIENCE, run).await.unwrap().unwrap();

    let elapsed_ms = shutdown_at.unwrap().elapsed().as_millis();
    assert!((3_000..3_010).contains(&elapsed_ms), "{elapsed_ms} ms");
    assert_eq!(source.acknowledged(), 0);
}

#[tokio::test]
async fn disconnecting_counts_towards_the_limit_of_the_shutdown() {
    let pool = PgPoolOptions::new()
        .connect_lazy("postgres://127.0.0.1:1")
        .unwrap();
    let consumer = consumer(&pool).with_shutdown_timeout(Duration::from_secs(5));
    let source = Refusing(trickle(Vec::new()), CancellationToken::new());
    tokio::time::pause();
    let start = tokio::time::Instant::now();
    consumer.run(source, async {}, work).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), 5);
}
