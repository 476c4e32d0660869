//! The consumers for brokers. One suite holds for all of them; each broker's module has the cases
//! of its own.

mod kafka;
mod nats;
mod process;
mod rabbitmq;
mod throughput;

use std::{collections::HashSet, sync::Arc, time::Duration};

use inboxd::consumer::{
    BoxError, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, REASON_HEADER, Receipt, Source},
};
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::task::JoinHandle;
use uuid::Uuid;

use crate::{
    consumer::create_tables,
    support::{Database, PATIENCE, Proxy, Server, database, eventually},
};

const QUEUE: &str = "orders";
const DEAD_LETTERS: &str = "dead";

/// Messages that a consumer works on at the same time, where that matters.
const CONCURRENCY: usize = 10;

/// A broker with the queues [`QUEUE`] and [`DEAD_LETTERS`].
trait Broker {
    type Source: Source + 'static;

    /// Whether consumers can be killed and their connections cut while others go on.
    const CONSUMERS_CAN_FAIL: bool = true;

    /// Sends a message to [`QUEUE`]. `id` becomes the header `event-id`.
    async fn publish(&self, id: Option<&str>, payload: &str);

    /// A consumer of a queue, directly or through a proxy.
    async fn source(&self, queue: &str) -> Self::Source;

    /// Consumes [`QUEUE`] with the broker's client, as one would without this library. Payloads are
    /// ids.
    async fn consume_by_hand(&self, process: impl AsyncFn(Uuid));

    /// Messages of [`QUEUE`] that are not acknowledged. No consumer may be running.
    async fn unacknowledged(&self) -> u64;

    /// The proxy through which sources connect.
    fn proxy(&self) -> &Proxy;
}

fn consumer(pool: &PgPool) -> Consumer {
    let inbox = Inbox::new("inbox")
        .unwrap()
        .with_lock_timeout(Duration::from_millis(500));
    Consumer::new(inbox, pool.clone(), IdSource::header("event-id"))
}

/// A handler that records its work, and fails as its message says.
async fn work(
    mut transaction: HandlerTransaction,
    delivery: Arc<Delivery>,
) -> Result<(), BoxError> {
    let insert = sqlx::query(
        "insert into work select message_id from inbox where xmin = pg_current_xact_id()::xid",
    );
    insert.execute(&mut *transaction).await?;
    match delivery.payload.as_slice() {
        b"poison" => Err("a poisonous message".into()),
        b"flaky" if rand::random_ratio(1, 5) => Err("a failure".into()),
        b"flaky" if rand::random_ratio(1, 5) => panic!("a panic of a handler"),
        _ => Ok(()),
    }
}

/// Half of the messages are sent twice, while handlers fail and panic, consumers are killed, and
/// the connections to the database and to the broker are cut.
async fn every_message_is_worked_on_once<B: Broker>(broker: B) {
    const MESSAGES: i64 = 200;
    let server = Server::start(&[]);
    let direct = server.database().await;
    create_tables(&direct).await;
    let name: String = direct.value("select current_database()::text").await;
    let proxy = Proxy::start(server.port).await;
    let options = PgPoolOptions::new()
        .max_connections(20)
        .acquire_timeout(Duration::from_secs(1));
    let pool = options.connect_lazy_with(Database::on_port(proxy.port, &name).options);

    let numbers: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
    // The others are sent once, so that nothing makes up for one that is acknowledged too early.
    for step in [1, 2] {
        let payload = |nth| if nth % 3 == 0 { "flaky" } else { "sound" };
        let sent = numbers.iter().enumerate().step_by(step);
        let publish = sent.map(|(nth, id)| broker.publish(Some(id), payload(nth)));
        futures_util::future::join_all(publish).await;
    }
    let start = |source| {
        let consumer = consumer(&pool).with_attempts(100);
        tokio::spawn(async move { consumer.run(source, std::future::pending(), work).await })
    };
    let mut running = vec![start(broker.source(QUEUE).await)];
    if B::CONSUMERS_CAN_FAIL {
        running.push(start(broker.source(QUEUE).await));
    }
    let count = async || direct.value::<i64>("select count(*) from work").await;
    for fault in 0..6 {
        let before = count().await;
        let goes_on = async || (count().await > before.min(MESSAGES - 1)).then_some(());
        eventually("more work", goes_on).await;
        let cut = match fault % 3 {
            0 if B::CONSUMERS_CAN_FAIL => {
                running.remove(0).abort();
                running.push(start(broker.source(QUEUE).await));
                continue;
            }
            1 if B::CONSUMERS_CAN_FAIL => broker.proxy(),
            _ => &proxy,
        };
        cut.cut();
        tokio::time::sleep(Duration::from_millis(300)).await;
        cut.restore();
    }
    eventually("all work", async || {
        (count().await >= MESSAGES).then_some(())
    })
    .await;
    running.iter().for_each(JoinHandle::abort);

    // What is left are duplicates. They are acknowledged as well.
    let source = broker.source(QUEUE).await;
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let last = consumer(&pool);
    let last = last.run(source, async { drop(stopped.await) }, work);
    let settled = async {
        eventually("all acknowledgements", async || {
            (broker.unacknowledged().await == 0).then_some(())
        })
        .await;
        drop(stop);
    };
    tokio::join!(last, settled);
    assert_eq!(broker.unacknowledged().await, 0);
    assert_eq!(count().await, MESSAGES);
    assert_eq!(
        direct
            .value::<i64>("select count(distinct message_id) from work")
            .await,
        MESSAGES
    );
}

/// Messages without an id and those whose handler always fails end in the dead-letter queue with a
/// reason, and the others are not held up.
async fn what_cannot_be_processed_is_dead_lettered(broker: impl Broker) {
    let database = database().await;
    create_tables(&database).await;
    broker.publish(None, "anonymous").await;
    broker.publish(Some("1"), "poison").await;
    broker.publish(Some("2"), "sound").await;

    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let consumer = consumer(&database.pool).with_attempts(2);
    let source = broker.source(QUEUE).await;
    let running = consumer.run(source, async { drop(stopped.await) }, work);
    let checking = async {
        let mut dead = broker.source(DEAD_LETTERS).await;
        let mut reasons = HashSet::new();
        while reasons.len() < 2 {
            let next = tokio::time::timeout(PATIENCE, dead.next(10))
                .await
                .expect("a dead letter");
            let (delivery, receipt) = next.unwrap().unwrap();
            let payload = String::from_utf8(delivery.payload.clone()).unwrap();
            reasons.insert((payload, delivery.header(REASON_HEADER).unwrap().to_owned()));
            receipt.ack().await.unwrap();
        }
        dead.close().await;
        let expected = [
            ("anonymous", "the message has no valid id"),
            ("poison", "the handler failed: a poisonous message"),
        ];
        assert_eq!(
            reasons,
            expected
                .map(|(payload, reason)| (payload.to_owned(), reason.to_owned()))
                .into()
        );
        let sound =
            async || (database.value::<i64>("select count(*) from work").await == 1).then_some(());
        eventually("the sound message", sound).await;
        drop(stop);
    };
    tokio::join!(running, checking);
    assert_eq!(broker.unacknowledged().await, 0);
    assert_eq!(
        database
            .value::<i64>("select count(*) from inbox where message_id in (table work)")
            .await,
        1
    );
}

/// A source in the test's own memory, for the rules that have nothing to do with a broker. It
/// reports what was acknowledged.
struct Memory(Vec<Delivery>, tokio::sync::mpsc::UnboundedSender<Vec<u8>>);

struct MemoryReceipt(Vec<u8>, tokio::sync::mpsc::UnboundedSender<Vec<u8>>);

impl Source for Memory {
    type Receipt = MemoryReceipt;

    async fn next(&mut self, _: usize) -> Result<Option<(Delivery, MemoryReceipt)>, BoxError> {
        match self.0.pop() {
            Some(delivery) => {
                let receipt = MemoryReceipt(delivery.payload.clone(), self.1.clone());
                Ok(Some((delivery, receipt)))
            }
            None => std::future::pending().await,
        }
    }
}

impl Receipt for MemoryReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        Ok(self.1.send(self.0)?)
    }

    async fn dead_letter(&self, _: &Delivery, reason: &str) -> Result<(), BoxError> {
        Ok(self.1.send(reason.into())?)
    }
}

fn memory(payloads: &[&str]) -> (Memory, tokio::sync::mpsc::UnboundedReceiver<Vec<u8>>) {
    let delivery = |payload: &&str| Delivery {
        payload: (*payload).into(),
        headers: vec![("event-id".to_owned(), (*payload).to_owned())],
        ..Default::default()
    };
    let (sender, settled) = tokio::sync::mpsc::unbounded_channel();
    (
        Memory(payloads.iter().map(delivery).collect(), sender),
        settled,
    )
}

#[tokio::test]
async fn nothing_is_acknowledged_while_the_database_is_away_and_the_consumer_can_stop() {
    let server = Server::start(&[]);
    let database = server.database().await;
    create_tables(&database).await;
    let options = PgPoolOptions::new().acquire_timeout(Duration::from_millis(500));
    let pool = options.connect_lazy_with(database.options.clone());
    let consumer = consumer(&pool).with_attempts(1).with_concurrency(2);
    server.stop();
    let (source, mut settled) = memory(&["1", "2", "3"]);
    let away = tokio::time::sleep(Duration::from_secs(2));
    let stopping = tokio::time::timeout(Duration::from_secs(10), consumer.run(source, away, work));
    stopping
        .await
        .expect("the consumer stops although it holds as many deliveries as it may");
    assert_eq!(settled.recv().await, None);

    let (source, mut settled) = memory(&["1", "2", "3"]);
    let back = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        server.resume();
        for _ in 0..3 {
            let acknowledged = tokio::time::timeout(PATIENCE, settled.recv())
                .await
                .unwrap()
                .unwrap();
            assert!(
                [&b"1"[..], b"2", b"3"].contains(&acknowledged.as_slice()),
                "{acknowledged:?}"
            );
        }
    };
    consumer.run(source, back, work).await;
    assert_eq!(database.value::<i64>("select count(*) from work").await, 3);
}

#[tokio::test]
async fn a_message_that_ends_its_session_each_time_is_dead_lettered() {
    let database = database().await;
    create_tables(&database).await;
    let (source, mut settled) = memory(&["1"]);
    let consumer = consumer(&database.pool).with_attempts(2);
    let shutdown = async {
        let reason = tokio::time::timeout(PATIENCE, settled.recv())
            .await
            .unwrap()
            .unwrap();
        let reason = String::from_utf8(reason).unwrap();
        assert!(reason.contains("the database is not available"), "{reason}");
    };
    let handler = async |mut transaction: HandlerTransaction, _| {
        sqlx::query("select pg_terminate_backend(pg_backend_pid())")
            .execute(&mut *transaction)
            .await?;
        Ok(())
    };
    consumer.run(source, shutdown, handler).await;
}
