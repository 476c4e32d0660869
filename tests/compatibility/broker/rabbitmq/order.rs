//! An order needs a queue without a delivery limit. There, no number of returns costs a message.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures_util::future::join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

const BACKLOG: usize = 1_500;
const KEYS: usize = 10;

fn ordered(pool: &PgPool) -> Consumer {
    consumer(pool).ordered_by(key)
}

/// Five messages of a key that [`Postponed`] keeps waiting.
fn late_messages() -> Vec<RawDelivery> {
    (10_000..10_005)
        .map(|id| message(id, "sound").with_header("key", "late"))
        .collect()
}

/// A handler that postpones the key "late" until it is released.
#[derive(Default)]
struct Postponed {
    released: CancellationToken,
    /// How often the broker has delivered the first of these messages.
    deliveries: AtomicUsize,
}

impl Postponed {
    async fn handle(
        &self,
        transaction: HandlerTransaction,
        delivery: Delivery,
    ) -> anyhow::Result<()> {
        if delivery.header("key") != Some("late") || self.released.is_cancelled() {
            return work(transaction, delivery).await;
        }
        if delivery.attempt == 1 {
            self.deliveries.fetch_add(1, Ordering::SeqCst);
        }
        Err(Failure::retry_after(Duration::from_millis(100), "not yet").into())
    }

    async fn delivered(&self, times: usize) {
        let is_delivered = async || (self.deliveries.load(Ordering::SeqCst) >= times).then_some(());
        eventually("another delivery of the postponed message", is_delivered).await;
    }
}

async fn assert_nothing_is_lost(broker: &Rabbit, database: &Database, messages: usize) {
    assert_worked_once_in_order(database, messages).await;
    assert_eq!(broker.declare(DEAD_LETTERS).await, 0);
}

#[tokio::test]
async fn an_order_is_refused_unless_the_queue_is_said_to_have_no_limit() {
    let (broker, database) = (start().await, prepared().await);
    broker.publish(&numbered(0..10, KEYS)).await;
    let with_high_limit = broker.source().await.with_delivery_limit(1_000);
    for source in [broker.source().await, with_high_limit] {
        assert!(!format!("{source:?}").contains("guest"), "{source:?}");
        let error = refusal(ordered(&database.pool), source).await;
        assert!(error.contains("x-delivery-limit = -1"), "{error}");
        assert!(error.contains("without_delivery_limit"), "{error}");
    }
    assert_nothing_is_lost(&broker, &database, 0).await;
}

/// A kill is a cut connection and a dropped run, so the consumer can hand nothing back.
#[tokio::test(flavor = "multi_thread")]
async fn twenty_five_kills_at_random_moments_cost_no_message_and_keep_the_order() {
    let (mut broker, database) = (start_ordered().await, prepared().await);
    broker.publish(&numbered(0..BACKLOG, KEYS)).await;
    let slow = async |transaction, delivery| {
        tokio::time::sleep(Duration::from_millis(20)).await;
        work(transaction, delivery).await
    };
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..25 {
        let proxy = Proxy::start(node().port).await;
        broker.port = proxy.port;
        let consumer = ordered(&database.pool);
        let health = consumer.health();
        let kill = async {
            working(&health).await;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..200))).await;
            proxy.cut();
        };
        let source = broker.source().await;
        tokio::select! {
            result = consumer.run(source, pending::<()>(), slow) => panic!("{result:?}"),
            () = kill => {}
        }
    }

    broker.port = node().port;
    ordered(&database.pool)
        .with_batches(50, Duration::ZERO)
        .run(broker.source().await, worked(&database, BACKLOG), work)
        .await
        .unwrap();
    assert_nothing_is_lost(&broker, &database, BACKLOG).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_ten_rolling_deployments_a_postponed_key_waits_and_the_others_go_on() {
    let (broker, database) = (start_ordered().await, prepared().await);
    let postponed = Arc::new(Postponed::default());
    let start_replica = async || {
        let postponed = Arc::clone(&postponed);
        let handler =
            async move |transaction, delivery| postponed.handle(transaction, delivery).await;
        let consumer = ordered(&database.pool).with_batches(50, Duration::ZERO);
        let health = consumer.health();
        let stop = CancellationToken::new();
        let run = consumer.run(
            broker.source().await,
            stop.clone().cancelled_owned(),
            handler,
        );
        let task = tokio::spawn(run);
        working(&health).await;
        (stop, task)
    };
    let mut replicas = VecDeque::new();
    for _ in 0..3 {
        replicas.push_back(start_replica().await);
    }
    broker.publish(&late_messages()).await;
    broker.publish(&numbered(0..BACKLOG, KEYS)).await;

    // The oldest replica is the active one, so each replacement returns all waiting messages.
    let mut sent = BACKLOG;
    for _ in 0..10 * replicas.len() {
        replicas.push_back(start_replica().await);
        let (stop, task) = replicas.pop_front().unwrap();
        stop.cancel();
        task.await.unwrap().unwrap();

        broker.publish(&numbered(sent..sent + KEYS, KEYS)).await;
        sent += KEYS;
        worked(&database, sent).await;
    }
    postponed.delivered(21).await;

    postponed.released.cancel();
    let all = sent + late_messages().len();
    worked(&database, all).await;
    for (stop, task) in replicas {
        stop.cancel();
        task.await.unwrap().unwrap();
    }
    assert_nothing_is_lost(&broker, &database, all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn in_ten_consumer_timeouts_a_postponed_key_waits_and_the_others_go_on() {
    let mut arguments = ordered_arguments();
    arguments.push(("x-consumer-timeout", 500_i32.into()));
    let (broker, database) = (start_with(&arguments).await, prepared().await);
    broker.publish(&late_messages()).await;

    let postponed = Postponed::default();
    let all = BACKLOG + late_messages().len();
    let script = async {
        let step = BACKLOG / 10;
        for timeouts in 1..=10 {
            let sent = timeouts * step;
            broker.publish(&numbered(sent - step..sent, KEYS)).await;
            worked(&database, sent).await;
            postponed.delivered(1 + timeouts).await;
        }
        postponed.released.cancel();
        worked(&database, all).await;
    };
    let handler = async |transaction, delivery| postponed.handle(transaction, delivery).await;

    // A busy machine must get through the prefetch within the short timeout.
    ordered(&database.pool)
        .with_prefetch(50)
        .with_batches(50, Duration::ZERO)
        .run(broker.source().await, script, handler)
        .await
        .unwrap();
    assert_nothing_is_lost(&broker, &database, all).await;
}

/// Moves the consumers' clock forward. The broker's stays, so its own timeout cannot fire.
async fn skip_minutes(minutes: u64) {
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(60 * minutes)).await;
    tokio::time::resume();
}

/// At 30 minutes, RabbitMQ 4.3 would return only the expired messages, and activate the standby.
#[tokio::test]
async fn all_messages_go_to_the_standby_in_order_before_the_oldest_reaches_the_consumer_timeout() {
    const MESSAGES: usize = 1_100;

    let (broker, database) = (start_ordered().await, prepared().await);
    let (log, _capturing) = capture_log();
    let active = ordered(&database.pool).with_prefetch_bytes(100);
    let health = active.health();
    let standby = ordered(&database.pool).with_batches(100, Duration::ZERO);
    let standby_health = standby.health();
    let hold = async |messages| {
        let is_held = async || (health.waiting().messages == messages).then_some(());
        eventually("the postponed messages", is_held).await;
    };
    let long_outage = async {
        working(&standby_health).await;
        broker.publish(&numbered(1..2, 1)).await;
        hold(1).await;
        skip_minutes(20).await;
        broker.publish(&numbered(2..MESSAGES, 1)).await;
        hold(1_000).await;
        assert_eq!(logged(&log, "returns all its messages").len(), 0);

        skip_minutes(9).await;
        worked(&database, MESSAGES).await;
    };
    let script = async {
        // Neither the age of the connection counts, nor that of an acknowledged message.
        broker.publish(&[message(0, "early")]).await;
        worked(&database, 1).await;
        hold(0).await;
        skip_minutes(20).await;
        let source = broker.source().await;
        standby.run(source, long_outage, work).await.unwrap();
    };

    let postpone = async |transaction, delivery: Delivery| match delivery.payload == b"early" {
        true => work(transaction, delivery).await,
        false => Err(Failure::retry_after(100 * PATIENCE, "not yet").into()),
    };
    let source = broker.source().await;
    active.run(source, script, postpone).await.unwrap();
    assert_nothing_is_lost(&broker, &database, MESSAGES).await;
    assert_eq!(logged(&log, "returns all its messages").len(), 1);
}

/// The attempts take longer than the 28 minutes after which a consumer returns its messages.
/// Returns how often the message was retried before its dead letter.
async fn retry_every_seven_minutes(processes: usize) -> usize {
    let (broker, database) = (start_ordered().await, prepared().await);
    let (log, _capturing) = capture_log();
    let messages = [message("bad", "poison"), message(0, "sound")];
    let messages = messages.map(|message| message.with_header("key", "a"));
    broker.publish(&messages).await;

    let stop = CancellationToken::new();
    let run = async |_| {
        let wait = Duration::from_secs(7 * 60);
        let consumer = ordered(&database.pool).with_backoff(wait, wait);
        let source = broker.source().await;
        consumer.run(source, stop.cancelled(), work).await.unwrap();
    };
    let retries = || logged(&log, "the message will be retried").len();
    let is_dead = || !logged(&log, "moved a message to the dead-letter queue").is_empty();
    let script = async {
        for _ in 0..30 {
            let before = retries();
            let has_failed = async || (retries() > before || is_dead()).then_some(());
            // A skip can interrupt an attempt, which then waits for the next skip.
            let _ = timeout(PATIENCE / 10, eventually("an attempt", has_failed)).await;
            if is_dead() {
                break;
            }
            skip_minutes(7).await;
        }
        assert!(is_dead(), "{:#?}", logged(&log, ""));
        worked(&database, 1).await;
        stop.cancel();
    };
    tokio::join!(join_all((0..processes).map(run)), script);
    assert_ne!(logged(&log, "returns all its messages").len(), 0);
    retries()
}

#[tokio::test]
async fn attempts_that_outlast_the_connection_end_in_a_dead_letter() {
    assert_eq!(retry_every_seven_minutes(1).await, 7);
}

#[tokio::test]
async fn attempts_end_in_a_dead_letter_although_a_standby_takes_over_in_between() {
    let retries = retry_every_seven_minutes(2).await;
    assert!((7..=14).contains(&retries), "{retries}");
}

/// Otherwise, a few lost connections would use up attempts that are meant to last for an hour.
#[tokio::test]
async fn a_redelivered_message_keeps_waiting_for_its_retry_and_another_with_its_id_does_not() {
    let (broker, database) = (start_ordered().await, prepared().await);
    let (log, _capturing) = capture_log();
    let retries = || logged(&log, "the message will be retried").len();
    broker.publish(&poison(0..1)).await;
    // One at a time, a message that was due would run before the one that is published after it.
    let consumer = ordered(&database.pool)
        .with_concurrency(1)
        .with_backoff(10 * PATIENCE, 10 * PATIENCE);
    let health = consumer.health();
    let script = async {
        eventually("the failure", async || (retries() == 1).then_some(())).await;
        broker.proxy.cut();
        paused(&health, "").await;
        broker.proxy.restore();
        working(&health).await;
        broker.publish(&numbered(0..1, 1)).await;
        worked(&database, 1).await;

        // The queue drops the failed message, so its failures stay in the consumer's memory.
        broker.proxy.cut();
        paused(&health, "").await;
        broker.clear().await;
        broker.proxy.restore();
        broker.publish(&[message("bad 0", "sound")]).await;
        worked(&database, 2).await;
    };
    let source = broker.source().await;
    consumer.run(source, script, work).await.unwrap();
    assert_eq!(retries(), 1);
}
