//! Consumers, messages and handlers for the tests of `inboxd::consumer::broker`. Those tests import
//! all of this module, including what it imports itself.

pub(crate) use std::{future::pending, ops::Range, time::Duration};

use inboxd::consumer::broker::{MemoryReceipt, MemorySource, Received};
pub(crate) use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{
        Consumer, Delivery, Demand, Health, ID_HEADER, IdSource, REASON_HEADER, RawDelivery,
        Receipt, Source, SourceError, Status,
    },
};
pub(crate) use sqlx::{PgPool, postgres::PgPoolOptions};
pub(crate) use tokio::time::timeout;
pub(crate) use tokio_util::sync::CancellationToken;

pub(crate) use super::{Database, PATIENCE, Proxy, Server, database, eventually, inboxd};

pub(crate) const QUEUE: &str = "orders";
pub(crate) const DEAD_LETTERS: &str = "dead";

/// A part of the replay lookup's statement that no other statement has.
pub(crate) const LOOKUP: &str = "cross join lateral";

/// An inbox, and a table in which handlers record their work without any check.
pub(crate) async fn prepare(database: Database) -> Database {
    inboxd(&database, &["init"]).run().await.success();
    let work = "create table work (step serial, id text, key bytea, attempt int)";
    database.execute(work).await;
    database
}

pub(crate) async fn prepared() -> Database {
    prepare(database().await).await
}

pub(crate) fn consumer(pool: &PgPool) -> Consumer {
    named("billing", "inbox", pool)
}

pub(crate) fn named(name: &str, table: &str, pool: &PgPool) -> Consumer {
    consumer_of(name, inbox(table), pool)
}

pub(crate) fn inbox(table: &str) -> Inbox {
    let inbox = Inbox::new(table).unwrap();
    inbox.with_lock_timeout(Duration::from_millis(500))
}

pub(crate) fn consumer_of(name: &str, inbox: Inbox, pool: &PgPool) -> Consumer {
    Consumer::new(name, inbox, pool.clone(), IdSource::header("event-id"))
        .with_backoff(Duration::from_millis(10), Duration::from_millis(100))
}

pub(crate) fn message(id: impl ToString, payload: &str) -> RawDelivery {
    Delivery::new(QUEUE, payload).with_header("event-id", id.to_string())
}

/// Sound messages whose ids are numbers, spread over a number of keys.
pub(crate) fn numbered(ids: Range<usize>, keys: usize) -> Vec<RawDelivery> {
    ids.map(|id| message(id, "sound").with_header("key", (id % keys).to_string()))
        .collect()
}

/// Two messages with one key. If the first is postponed, the second stays in the consumer's queue,
/// so that each commit expects a further message.
pub(crate) fn blocked_key() -> Vec<RawDelivery> {
    let blocked = |id| message(id, "postponed").with_header("key", "blocked");
    vec![blocked("first"), blocked("second")]
}

/// A source that awaits a call of its function before each delivery, and before its end.
pub(crate) struct Paced<P>(pub(crate) MemorySource, pub(crate) P);

impl<P, F> Source for Paced<P>
where
    P: FnMut() -> F + Send,
    F: Future<Output = ()> + Send,
{
    const SYSTEM: &'static str = "paced";

    type Receipt = MemoryReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<MemoryReceipt>>, SourceError> {
        (self.1)().await;
        self.0.next().await
    }

    async fn close(self) {}
}

pub(crate) fn key(delivery: &Delivery) -> Option<String> {
    delivery.header("key").map(String::from)
}

pub(crate) async fn record(
    mut transaction: HandlerTransaction,
    delivery: Delivery,
) -> anyhow::Result<()> {
    sqlx::query("insert into work (id, key, attempt) values ($1, $2, $3)")
        .bind(delivery.id.as_str())
        .bind(delivery.key)
        .bind(delivery.attempt as i32)
        .execute(&mut *transaction)
        .await?;
    Ok(())
}

/// Records the work of a whole batch with one statement, in the order of the batch.
pub(crate) async fn record_batch(
    transaction: &mut HandlerTransaction,
    batch: &[Delivery],
) -> anyhow::Result<()> {
    let ids: Vec<_> = batch.iter().map(|delivery| delivery.id.as_str()).collect();
    let keys: Vec<_> = batch.iter().map(|delivery| delivery.key.clone()).collect();
    let attempts: Vec<_> = batch
        .iter()
        .map(|delivery| delivery.attempt as i32)
        .collect();
    sqlx::query("insert into work (id, key, attempt) select * from unnest($1, $2, $3)")
        .bind(ids)
        .bind(keys)
        .bind(attempts)
        .execute(&mut **transaction)
        .await?;
    Ok(())
}

/// A handler that records its work, and then fails as its message says.
pub(crate) async fn work(
    transaction: HandlerTransaction,
    delivery: Delivery,
) -> anyhow::Result<()> {
    record(transaction, delivery.clone()).await?;
    let reason = format!("attempt {}", delivery.attempt);
    match delivery.payload.as_slice() {
        b"malformed" => Err(Failure::reject(reason).into()),
        b"poison" => Err(std::io::Error::other(reason).into()),
        _ => Ok(()),
    }
}

/// Messages for which [`work`] always fails, each with a key of its own.
pub(crate) fn poison(numbers: Range<usize>) -> Vec<RawDelivery> {
    numbers
        .map(|number| message(format!("bad {number}"), "poison"))
        .collect()
}

/// Waits until the work of this many messages is committed. On a busy machine, it is enough that
/// each hundred of them comes in time.
pub(crate) async fn worked(database: &Database, messages: usize) {
    for messages in (100..messages).step_by(100).chain([messages]) {
        let query = format!("select from work having count(*) >= {messages}");
        database.wait_for(&query).await;
    }
}

pub(crate) async fn assert_worked_once_in_order(database: &Database, messages: usize) {
    let query = "select array[count(*), count(distinct id), count(*) filter (where is_late)]
        from (select id, lag(id::int) over (partition by key order by step) > id::int
                and key is not null as is_late from work) as work";
    let (found, all): (Vec<i64>, _) = (database.value(query).await, messages as i64);
    assert_eq!(found, [all, all, 0], "rows, messages, out of order");
}

pub(crate) async fn paused(health: &Health, cause: &str) {
    let is_paused = || matches!(health.status(), Status::Paused(reason) if reason.contains(cause));
    eventually(&format!("a pause for {cause:?}"), async || {
        is_paused().then_some(())
    })
    .await;
}

pub(crate) async fn working(health: &Health) {
    let is_working = async || (health.status() == Status::Working).then_some(());
    eventually("a working consumer", is_working).await;
}

/// Waits until the consumer works, and panics if it stops working within `duration`.
pub(crate) async fn never_pauses(health: &Health, duration: Duration) {
    working(health).await;
    let start = tokio::time::Instant::now();
    while start.elapsed() < duration {
        assert_eq!(health.status(), Status::Working);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The error with which a run ends.
pub(crate) async fn refusal(consumer: Consumer, source: impl Source) -> String {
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

pub(crate) async fn connected<S: Source>(mut source: S) -> S {
    eventually("the broker", async || {
        source.connect(Demand::default()).await.ok()
    })
    .await;
    source
}

/// The next message, acknowledged, unless none comes in time.
pub(crate) async fn receive(source: &mut impl Source, patience: Duration) -> Option<RawDelivery> {
    let received = timeout(patience, source.next()).await.ok()?.unwrap()?;
    received.receipt.ack().await.unwrap();
    Some(received.delivery)
}

/// Takes the next dead letter from its queue. Like a consumer, it reconnects after a transient
/// error, because NATS 2.9 on a busy machine sometimes leaves a pull request unanswered.
pub(crate) async fn dead_letter(dead: &mut impl Source) -> RawDelivery {
    let next = async {
        loop {
            match dead.next().await {
                Err(SourceError::Transient(_)) => drop(dead.connect(Demand::default()).await),
                // It cannot be acknowledged, and returns after the reconnection.
                Ok(Some(received)) if received.receipt.is_revoked() => {}
                result => return result.unwrap().unwrap(),
            }
        }
    };
    let received = timeout(PATIENCE, next).await.expect("a dead letter");
    received.receipt.ack().await.unwrap();
    received.delivery
}

/// Takes this many dead letters from their queue.
pub(crate) async fn receive_all(dead: &mut impl Source, count: usize) -> Vec<RawDelivery> {
    let mut letters = Vec::new();
    for _ in 0..count {
        letters.push(dead_letter(dead).await);
    }
    letters
}

/// Writes this thread's log to the returned file, until the second value is dropped.
pub(crate) fn capture_log() -> (tempfile::NamedTempFile, impl Sized) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let subscriber = tracing_subscriber::fmt()
        .with_ansi(false)
        .with_writer(log.reopen().unwrap());
    // With only one subscriber, an event that another test's thread meets first stays disabled.
    let second = tracing::Dispatch::new(tracing_subscriber::registry());
    let default = tracing::subscriber::set_default(subscriber.finish());
    (log, (default, second))
}

/// The lines of a captured log that contain this text.
pub(crate) fn logged(log: &tempfile::NamedTempFile, text: &str) -> Vec<String> {
    let log = std::fs::read_to_string(log).unwrap();
    let lines = log.lines().filter(|line| line.contains(text));
    lines.map(String::from).collect()
}
