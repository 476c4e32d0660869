//! Benchmarks, not tests: messages per second beside loops that are written by hand with the
//! broker's client, and memory with a backlog. Disk flushes are on.
//!
//! ```sh
//! cargo test --release --all-features --test compatibility broker -- \
//!     --ignored --nocapture --test-threads 1 --skip kafka::cluster
//! ```

use std::{cell::Cell, fmt::Debug, time::Instant};

use futures_util::{Stream, StreamExt, future::join_all};
use sqlx::{AssertSqlSafe, PgConnection};
use uuid::Uuid;

use super::*;

const ROUNDS: usize = 7;
const CONCURRENCY: usize = 10;
const BATCH: usize = 100;

/// Messages at each end of a round that are not timed, while buffers fill and drain.
const MARGIN: usize = 1_000;

/// The name, the table of a loop by hand, and the size of a batch.
const VARIANTS: [(&str, Option<&str>, usize); 4] = [
    ("by hand", Some("inbox"), 1),
    ("library", None, 1),
    ("batches by hand", Some("inbox"), BATCH),
    ("batches of the library", None, BATCH),
];

/// The variants whose rates are divided, round by round.
const RATIOS: [(usize, usize); 2] = [(1, 0), (3, 2)];

#[derive(Default)]
struct Round {
    messages: usize,
    done: Cell<usize>,
    start: Cell<Option<Instant>>,
    rate: Cell<f64>,
    finished: CancellationToken,
}

impl Round {
    async fn publish(broker: &impl Broker, messages: usize) -> Self {
        for _ in 0..messages / 1_000 {
            let ids = (0..1_000).map(|_| Uuid::new_v4().to_string());
            broker
                .publish(&ids.map(|id| message(&id, &id)).collect::<Vec<_>>())
                .await;
        }
        Self {
            messages,
            ..Self::default()
        }
    }

    /// The same in every variant: one statement for each message.
    async fn work(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        sqlx::query("insert into work (id) values ('work')")
            .execute(connection)
            .await?;
        self.done.update(|done| done + 1);
        match self.done.get() {
            MARGIN => self.start.set(Some(Instant::now())),
            done if done == self.messages - MARGIN => {
                let seconds = self.start.get().unwrap().elapsed().as_secs_f64();
                self.rate.set((done - MARGIN) as f64 / seconds);
            }
            done if done == self.messages => self.finished.cancel(),
            _ => {}
        }
        Ok(())
    }

    async fn with_library(&self, broker: &impl Broker, pool: &PgPool, batch: usize) {
        let consumer = consumer(pool)
            .with_concurrency(CONCURRENCY)
            .with_batches(batch, Duration::from_millis(10));
        let run = consumer.run(
            broker.source().await,
            self.finished.cancelled(),
            async |mut transaction, _| self.work(&mut transaction).await,
        );
        timeout(30 * PATIENCE, run).await.unwrap().unwrap();
    }
}

/// A loop without retries, order, time limits and dead letters. Payloads are ids.
pub(super) struct ByHand<'a> {
    round: &'a Round,
    pool: &'a PgPool,
    table: &'a str,
    batch: usize,
}

impl ByHand<'_> {
    pub(super) async fn run<M>(
        &self,
        messages: impl Stream<Item = Result<M, impl Debug>>,
        payload: impl Fn(&M) -> &[u8],
        ack: impl AsyncFn(M),
    ) {
        let handle = async |batch: Vec<M>| {
            let id = |message| Uuid::try_parse_ascii(payload(message)).unwrap();
            self.process(batch.iter().map(id).collect()).await.unwrap();
            join_all(batch.into_iter().map(|message| ack(message))).await;
        };
        let batches = messages
            .map(Result::unwrap)
            .take(self.round.messages)
            .chunks(self.batch);
        timeout(PATIENCE, batches.for_each_concurrent(CONCURRENCY, handle))
            .await
            .unwrap();
    }

    async fn process(&self, ids: Vec<Uuid>) -> sqlx::Result<()> {
        let insert = |rows: &str, end: &str| {
            let table = self.table;
            sqlx::query(AssertSqlSafe(format!(
                "insert into {table} (message_id, topic) {rows} on conflict do nothing {end}"
            )))
        };
        let claim = match ids[..] {
            [id] => insert("values ($1, 'orders')", "").bind(id),
            _ => insert(
                "select unnest($1), 'orders' order by 1",
                "returning message_id",
            )
            .bind(ids),
        };
        let mut transaction = self.pool.begin().await?;
        for _ in 0..claim.execute(&mut *transaction).await?.rows_affected() {
            self.round.work(&mut transaction).await?;
        }
        transaction.commit().await
    }
}

pub(super) async fn compare<B: Broker>(broker: B) {
    let server = Server::start(&[("fsync", "on")]);
    let database = prepare(server.database().await).await;
    let (pool, mut rates) = (&database.pool, [[0.0; VARIANTS.len()]; ROUNDS]);
    for (number, rates) in rates.iter_mut().enumerate() {
        // Short turns in a changing order, so that noise hits all variants alike.
        for variant in (0..VARIANTS.len()).map(|turn| (turn + number) % VARIANTS.len()) {
            let (_, table, batch) = VARIANTS[variant];
            let round = &Round::publish(&broker, if batch == 1 { 5_000 } else { 12_000 }).await;
            match table {
                Some(table) => {
                    broker
                        .consume_by_hand(ByHand {
                            round,
                            pool,
                            table,
                            batch,
                        })
                        .await
                }
                None => round.with_library(&broker, pool, batch).await,
            }
            assert_eq!(round.done.get(), round.messages);
            broker.clear().await;
            rates[variant] = round.rate.get();
        }
    }
    println!(
        "\n{}: median and range of {ROUNDS} rounds",
        B::Source::SYSTEM
    );
    for (variant, (name, ..)) in VARIANTS.iter().enumerate() {
        print(name, 0, rates.map(|rates| rates[variant]));
    }
    for (a, b) in RATIOS {
        let name = format!("{} / {}", VARIANTS[a].0, VARIANTS[b].0);
        print(&name, 2, rates.map(|rates| rates[a] / rates[b]));
    }
}

fn print(name: &str, digits: usize, mut values: [f64; ROUNDS]) {
    values.sort_by(f64::total_cmp);
    let [least, median, most] = [0, ROUNDS / 2, ROUNDS - 1].map(|index| values[index]);
    println!("{name:58} {median:.digits$} ({least:.digits$}–{most:.digits$})");
}

/// Prints the resident memory of this process while it works through 1,000 messages of 900 kB
/// with a slow handler.
pub(super) async fn memory<B: Broker>(broker: B) {
    let server = Server::start(&[("fsync", "on")]);
    let database = prepare(server.database().await).await;
    for id in 0..1_000 {
        broker.publish(&[message(id, &"x".repeat(900_000))]).await;
    }
    let resident_mib = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        line.unwrap()
            .trim_end_matches("kB")
            .trim()
            .parse::<u64>()
            .unwrap()
            / 1_024
    };
    let (before, most) = (resident_mib(), Cell::new(0));
    let handler = async |transaction, delivery| {
        tokio::time::sleep(Duration::from_millis(100)).await;
        most.set(most.get().max(resident_mib()));
        work(transaction, delivery).await
    };
    let run =
        consumer(&database.pool).run(broker.source().await, worked(&database, 1_000), handler);
    run.await.unwrap();
    println!(
        "{}: {before} MiB before, {} MiB at most",
        B::Source::SYSTEM,
        most.get()
    );
}
