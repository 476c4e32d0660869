//! Benchmarks, not tests: messages per second beside loops that are written by hand with the
//! broker's client, and memory with a backlog. Disk flushes are on.
//!
//! ```sh
//! cargo build --release --all-features --example backlog
//! cargo test --release --all-features --test compatibility broker -- \
//!     --ignored --nocapture --test-threads 1 --skip kafka::cluster
//! ```

use std::{cell::Cell, fmt::Debug, time::Instant};

use futures_util::{Stream, StreamExt, future::join_all};
use sqlx::PgConnection;
use uuid::Uuid;

use super::*;

pub(super) const ROUNDS: usize = 7;
pub(super) const CONCURRENCY: usize = 10;
pub(super) const BATCH: usize = 100;

/// Messages at each end of a round that are not timed, while buffers fill and drain.
const MARGIN: usize = 1_000;

/// How the work is divided into transactions and statements. Each message inserts one row.
#[derive(Debug, Clone, Copy)]
enum Workload {
    /// Each message has its own transaction.
    SingleMessages,
    /// Batches, for which the library uses `run`.
    StatementPerMessage,
    /// Batches, for which the library uses `run_batches`.
    StatementPerBatch,
}

impl Workload {
    fn batch_size(self) -> usize {
        match self {
            Self::SingleMessages => 1,
            Self::StatementPerMessage | Self::StatementPerBatch => BATCH,
        }
    }

    /// Enough messages for a second or two.
    fn messages(self) -> usize {
        match self {
            Self::SingleMessages => 5_000,
            Self::StatementPerMessage => 15_000,
            Self::StatementPerBatch => 40_000,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Client {
    ByHand,
    Library,
    /// The library with the replay lookup, which new messages never switch on.
    WithLookup,
}

const VARIANTS: &[(Client, Workload)] = &[
    (Client::ByHand, Workload::SingleMessages),
    (Client::Library, Workload::SingleMessages),
    (Client::ByHand, Workload::StatementPerMessage),
    (Client::Library, Workload::StatementPerMessage),
    (Client::ByHand, Workload::StatementPerBatch),
    (Client::Library, Workload::StatementPerBatch),
    (Client::WithLookup, Workload::StatementPerBatch),
];

/// The variants whose rates are divided, round by round.
const RATIOS: &[(usize, usize)] = &[(1, 0), (3, 2), (5, 4), (5, 3), (6, 4)];

/// One variant's part of a round.
struct Round {
    workload: Workload,
    done: Cell<usize>,
    start: Cell<Option<Instant>>,
    rate: Cell<f64>,
    finished: CancellationToken,
}

impl Round {
    async fn publish(broker: &impl Broker, workload: Workload) -> Self {
        for _ in 0..workload.messages() / 1_000 {
            let ids = (0..1_000).map(|_| Uuid::new_v4().to_string());
            broker
                .publish(&ids.map(|id| message(&id, &id)).collect::<Vec<_>>())
                .await;
        }
        Self {
            workload,
            done: Cell::default(),
            start: Cell::default(),
            rate: Cell::default(),
            finished: CancellationToken::new(),
        }
    }

    /// Inserts a row for each of these messages, with one statement.
    async fn work(&self, connection: &mut PgConnection, ids: &[Uuid]) -> sqlx::Result<()> {
        let insert = match ids {
            [id] => sqlx::query("insert into work (id) values ($1)").bind(id),
            _ => sqlx::query("insert into work (id) select unnest($1)").bind(ids),
        };
        insert.execute(connection).await?;
        for _ in ids {
            self.count_message();
        }
        Ok(())
    }

    fn count_message(&self) {
        let messages = self.workload.messages();
        self.done.update(|done| done + 1);
        match self.done.get() {
            MARGIN => self.start.set(Some(Instant::now())),
            done if done == messages - MARGIN => {
                let seconds = self.start.get().unwrap().elapsed().as_secs_f64();
                self.rate.set((done - MARGIN) as f64 / seconds);
            }
            done if done == messages => self.finished.cancel(),
            _ => {}
        }
    }

    async fn with_library(&self, broker: &impl Broker, pool: &PgPool, inbox: Inbox) {
        let consumer = consumer_of("billing", inbox, pool)
            .with_concurrency(CONCURRENCY)
            .with_batches(self.workload.batch_size(), Duration::from_millis(10));
        let (source, finished) = (broker.source().await, self.finished.cancelled());
        let result = if let Workload::StatementPerBatch = self.workload {
            let run = consumer.run_batches(source, finished, async |mut transaction, batch| {
                let ids: Vec<_> = batch.iter().map(|delivery| delivery.id.uuid()).collect();
                self.work(&mut transaction, &ids).await
            });
            timeout(PATIENCE, run).await
        } else {
            let run = consumer.run(source, finished, async |mut transaction, delivery| {
                self.work(&mut transaction, &[delivery.id.uuid()]).await
            });
            timeout(PATIENCE, run).await
        };
        result.unwrap().unwrap();
    }
}

/// A loop without retries, order, time limits and dead letters. Payloads are ids.
pub(super) struct ByHand<'a> {
    round: &'a Round,
    pool: &'a PgPool,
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
            .take(self.round.workload.messages())
            .chunks(self.round.workload.batch_size());
        timeout(PATIENCE, batches.for_each_concurrent(CONCURRENCY, handle))
            .await
            .unwrap();
    }

    async fn process(&self, ids: Vec<Uuid>) -> sqlx::Result<()> {
        let mut transaction = self.pool.begin().await?;
        let new = claim(&mut transaction, ids).await?;
        let rows_per_statement = match self.round.workload {
            Workload::SingleMessages | Workload::StatementPerMessage => 1,
            Workload::StatementPerBatch => BATCH,
        };
        for ids in new.chunks(rows_per_statement) {
            self.round.work(&mut transaction, ids).await?;
        }
        transaction.commit().await
    }
}

/// Inserts the ids into the inbox, and returns the new ones.
async fn claim(connection: &mut PgConnection, ids: Vec<Uuid>) -> sqlx::Result<Vec<Uuid>> {
    if let [id] = ids[..] {
        let insert = "insert into inbox (message_id, topic) values ($1, 'orders')
            on conflict do nothing";
        let result = sqlx::query(insert).bind(id).execute(connection).await?;
        let is_new = result.rows_affected() == 1;
        return Ok(if is_new { ids } else { Vec::new() });
    }
    let insert = "insert into inbox (message_id, topic) select unnest($1), 'orders' order by 1
        on conflict do nothing returning message_id";
    sqlx::query_scalar(insert)
        .bind(ids)
        .fetch_all(connection)
        .await
}

pub(super) async fn compare<B: Broker>(broker: B) {
    let server = Server::start(&[("fsync", "on")]);
    let database = prepare(server.database().await).await;
    let (pool, mut rates) = (&database.pool, [[0.0; VARIANTS.len()]; ROUNDS]);
    for (number, rates) in rates.iter_mut().enumerate() {
        // Short runs in a changing order, so that noise hits all variants alike.
        for variant in (0..VARIANTS.len()).map(|place| (place + number) % VARIANTS.len()) {
            let (client, workload) = VARIANTS[variant];
            let round = &Round::publish(&broker, workload).await;
            match client {
                Client::ByHand => broker.consume_by_hand(ByHand { round, pool }).await,
                Client::Library => round.with_library(&broker, pool, inbox("inbox")).await,
                Client::WithLookup => {
                    let inbox = inbox("inbox").with_replay_lookup();
                    round.with_library(&broker, pool, inbox).await;
                }
            }
            assert_eq!(round.done.get(), workload.messages());
            broker.clear().await;
            rates[variant] = round.rate.get();
        }
    }

    let system = B::Source::SYSTEM;
    println!("\n{system}: median and range of {ROUNDS} rounds");
    for (index, variant) in VARIANTS.iter().enumerate() {
        print(&format!("{variant:?}"), 0, rates.map(|rates| rates[index]));
    }
    for &(a, b) in RATIOS {
        let name = format!("{:?} / {:?}", VARIANTS[a], VARIANTS[b]);
        print(&name, 2, rates.map(|rates| rates[a] / rates[b]));
    }
    // This includes the producer, and any benchmark that has run earlier in this process.
    println!("peak memory of the process: {} MiB", memory_mib("VmHWM:"));
}

/// Reads a figure about the memory of this process.
fn memory_mib(label: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(label));
    let kib: u64 = line.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    kib / 1_024
}

pub(super) fn print(name: &str, digits: usize, values: impl Into<Vec<f64>>) {
    let mut values = values.into();
    values.sort_by(f64::total_cmp);
    let [least, median, most] = [0, values.len() / 2, values.len() - 1].map(|index| values[index]);
    println!("{name:64} {median:.digits$} ({least:.digits$}–{most:.digits$})");
}

/// Prints the resident memory of this process while it works through 1,000 messages of 900 kB
/// with a slow handler.
pub(super) async fn memory<B: Broker>(broker: B) {
    let server = Server::start(&[("fsync", "on")]);
    let database = prepare(server.database().await).await;
    for id in 0..1_000 {
        broker.publish(&[message(id, &"x".repeat(900_000))]).await;
    }
    let resident_mib = || memory_mib("VmRSS:");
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
