//! The consumers for brokers. `conformance` and `storm` hold for all of them, `rules` needs none,
//! and each broker's module has the cases of its own.

#[macro_use]
mod conformance;
mod health;
mod kafka;
mod names;
mod nats;
mod pause;
mod rabbitmq;
mod rules;
mod storm;
mod telemetry;
mod throughput;

use std::{future::pending, ops::Range, time::Duration};

use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{
        Consumer, Delivery, Demand, Health, ID_HEADER, IdSource, REASON_HEADER, RawDelivery,
        Receipt, Source, Status,
    },
};
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::support::{Database, PATIENCE, Proxy, Server, database, eventually, inboxd};

const QUEUE: &str = "orders";
const DEAD_LETTERS: &str = "dead";

/// A broker with the queues [`QUEUE`] and [`DEAD_LETTERS`].
trait Broker {
    type Source: Source + 'static;

    /// Whether the header `key` becomes the broker's own key.
    const HAS_KEYS: bool = false;

    /// Sends messages to [`QUEUE`], in their order.
    async fn publish(&self, messages: &[RawDelivery]);

    /// Sends a message to [`QUEUE`] that has the id "latin" and a header or property in Latin-1.
    /// Returns how an error names it, or `None` if the broker's client can parse it.
    async fn publish_latin_1(&self) -> Option<&'static str> {
        let message = message("latin", "sound").with_header("city", b"K\xf6ln".to_vec());
        self.publish(&[message]).await;
        None
    }

    /// Removes that message, as the error tells the operator to.
    async fn remove_latin_1(&self) {}

    async fn source_of(&self, queue: &str, dead_letters: &str) -> Self::Source;

    /// Messages of [`QUEUE`] that are not acknowledged. RabbitMQ omits those that a consumer holds.
    async fn unacknowledged(&self) -> u64;

    /// Cuts the connections of all sources, or allows them again.
    fn set_reachable(&self, is_reachable: bool);

    /// Consumes [`QUEUE`] with the broker's client, as one would without this library.
    async fn consume_by_hand(&self, by_hand: throughput::ByHand<'_>);

    async fn source(&self) -> Self::Source {
        self.source_of(QUEUE, DEAD_LETTERS).await
    }

    async fn drained(&self) {
        let is_drained = async || (self.unacknowledged().await == 0).then_some(());
        eventually("all acknowledgements", is_drained).await;
    }

    /// Leaves [`QUEUE`] empty, after a consumer has acknowledged everything and stopped.
    async fn clear(&self) {
        self.drained().await;
    }

    fn ordered(&self, consumer: Consumer) -> Consumer {
        if Self::HAS_KEYS {
            consumer
        } else {
            consumer.ordered_by(key)
        }
    }
}

fn set_reachable(proxy: &Proxy, is_reachable: bool) {
    if is_reachable {
        proxy.restore()
    } else {
        proxy.cut()
    }
}

/// An inbox, and a table in which handlers record their work without any check.
async fn prepare(database: Database) -> Database {
    inboxd(&database, &["init"]).run().await.success();
    let work = "create table work (step serial, id text, key bytea, attempt int)";
    database.execute(work).await;
    database
}

async fn prepared() -> Database {
    prepare(database().await).await
}

fn consumer(pool: &PgPool) -> Consumer {
    named("billing", "inbox", pool)
}

fn named(name: &str, inbox: &str, pool: &PgPool) -> Consumer {
    let inbox = Inbox::new(inbox)
        .unwrap()
        .with_lock_timeout(Duration::from_millis(500));
    Consumer::new(name, inbox, pool.clone(), IdSource::header("event-id"))
        .with_backoff(Duration::from_millis(10), Duration::from_millis(100))
}

fn message(id: impl ToString, payload: &str) -> RawDelivery {
    Delivery::new(QUEUE, payload).with_header("event-id", id.to_string())
}

/// Sound messages whose ids are numbers, spread over a number of keys.
fn numbered(ids: Range<usize>, keys: usize) -> Vec<RawDelivery> {
    ids.map(|id| message(id, "sound").with_header("key", (id % keys).to_string()))
        .collect()
}

fn key(delivery: &Delivery) -> Option<String> {
    delivery.header("key").map(String::from)
}

async fn record(mut transaction: HandlerTransaction, delivery: Delivery) -> anyhow::Result<()> {
    sqlx::query("insert into work (id, key, attempt) values ($1, $2, $3)")
        .bind(delivery.id.as_str())
        .bind(delivery.key)
        .bind(delivery.attempt as i32)
        .execute(&mut *transaction)
        .await?;
    Ok(())
}

/// A handler that records its work, and then fails as its message says.
async fn work(transaction: HandlerTransaction, delivery: Delivery) -> anyhow::Result<()> {
    record(transaction, delivery.clone()).await?;
    let reason = format!("attempt {}", delivery.attempt);
    match delivery.payload.as_slice() {
        b"malformed" => Err(Failure::reject(reason).into()),
        b"poison" => Err(std::io::Error::other(reason).into()),
        _ => Ok(()),
    }
}

/// Messages for which [`work`] always fails, each with a key of its own.
fn poison(numbers: Range<usize>) -> Vec<RawDelivery> {
    numbers
        .map(|number| message(format!("bad {number}"), "poison"))
        .collect()
}

/// Waits until the work of this many messages is committed. On a busy machine, it is enough that
/// each hundred of them comes in time.
async fn worked(database: &Database, messages: usize) {
    for messages in (100..messages).step_by(100).chain([messages]) {
        let query = format!("select from work having count(*) >= {messages}");
        database.wait_for(&query).await;
    }
}

async fn assert_worked_once_in_order(database: &Database, messages: usize) {
    let query = "select array[count(*), count(distinct id), count(*) filter (where is_late)]
        from (select id, lag(id::int) over (partition by key order by step) > id::int
                and key is not null as is_late from work) as work";
    let (found, all): (Vec<i64>, _) = (database.value(query).await, messages as i64);
    assert_eq!(found, [all, all, 0], "rows, messages, out of order");
}

async fn paused(health: &Health, cause: &str) {
    let is_paused = || matches!(health.status(), Status::Paused(reason) if reason.contains(cause));
    eventually(&format!("a pause for {cause:?}"), async || {
        is_paused().then_some(())
    })
    .await;
}

async fn working(health: &Health) {
    let is_working = async || (health.status() == Status::Working).then_some(());
    eventually("a working consumer", is_working).await;
}

/// The error with which a run ends.
async fn refusal(consumer: Consumer, source: impl Source) -> String {
    let health = consumer.health();
    let too_late = async {
        tokio::time::sleep(PATIENCE).await;
        panic!("the run goes on: {:?}", health.status());
    };
    consumer
        .run(source, too_late, work)
        .await
        .unwrap_err()
        .to_string()
}

async fn connected<S: Source>(mut source: S) -> S {
    eventually("the broker", async || {
        source.connect(Demand::default()).await.ok()
    })
    .await;
    source
}

/// The next message, acknowledged, unless none comes in time.
async fn receive(source: &mut impl Source, patience: Duration) -> Option<RawDelivery> {
    let received = timeout(patience, source.next()).await.ok()?.unwrap()?;
    received.receipt.ack().await.unwrap();
    Some(received.delivery)
}

/// Takes this many dead letters from their queue.
async fn receive_all(dead: &mut impl Source, count: usize) -> Vec<RawDelivery> {
    let mut letters = Vec::new();
    for _ in 0..count {
        letters.push(receive(dead, PATIENCE).await.expect("a dead letter"));
    }
    letters
}
