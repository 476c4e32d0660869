//! The library's own round trips to PostgreSQL for new messages, directly and through PgBouncer in
//! transaction mode. The handlers send nothing.

use std::sync::Mutex;

use inboxd::consumer::{Message, MessageId, broker::MemorySource};

use super::*;
use crate::support::Pgbouncer;

const BATCH: usize = 5;
const TRANSACTIONS: usize = 30;

/// Notes the number of requests at each call of a handler.
struct Meter {
    proxy: Proxy,
    readings: Mutex<Vec<u64>>,
}

impl Meter {
    async fn read(&self) -> anyhow::Result<()> {
        self.readings.lock().unwrap().push(self.proxy.requests());
        Ok(())
    }

    /// The requests for a transaction with this many calls. It takes the lowest number, because a
    /// consumer also checks the database, and returns its connection to the pool now and then.
    fn take_round_trips(&self, calls: usize) -> u64 {
        let readings = std::mem::take(&mut *self.readings.lock().unwrap());
        assert_eq!(readings.len(), calls * TRANSACTIONS);
        let differences = readings.windows(calls + 1).map(|all| all[calls] - all[0]);
        differences.min().unwrap()
    }
}

/// Returns the round trips of a transaction of `run`, a batched `run`, `run_batches` and `process`.
async fn measure(database: &Database, port: u16, inbox: Inbox) -> [u64; 4] {
    let meter = Meter {
        proxy: Proxy::start(port).await,
        readings: Mutex::default(),
    };
    let options = database.options.clone().port(meter.proxy.port);
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .connect_lazy_with(options.extra_float_digits(None));
    let consumer = |size| consumer_of("billing", inbox.clone(), &pool).with_batches(size, PATIENCE);
    let source = |first, size| MemorySource::new(numbered(first..first + size * TRANSACTIONS, 1));
    let limit = || tokio::time::sleep(PATIENCE);

    let run = consumer(1).run(source(0, 1), limit(), |_, _| meter.read());
    run.await.unwrap();
    let single = meter.take_round_trips(1);

    let run = consumer(BATCH).run(source(1_000, BATCH), limit(), |_, _| meter.read());
    run.await.unwrap();
    let batched = meter.take_round_trips(BATCH);

    let run = consumer(BATCH).run_batches(source(2_000, BATCH), limit(), |_, _| meter.read());
    run.await.unwrap();
    let whole = meter.take_round_trips(1);

    for id in 3_000..3_000 + TRANSACTIONS {
        let message = Message::new(MessageId::new(id.to_string()).unwrap(), QUEUE);
        let process = inbox.process(&pool, &message, |_| meter.read());
        let _ = process.await.unwrap();
    }
    [single, batched, whole, meter.take_round_trips(1)]
}

/// A consumer needs the claim and the commit, and a check between two calls of its handler.
/// `process` also needs BEGIN, a savepoint and its release, and the pool's two pings.
const ROUND_TRIPS: [u64; 4] = [2, 2 + BATCH as u64 - 1, 2, 7];

#[tokio::test]
async fn new_messages_take_few_round_trips() {
    let database = prepared().await;
    let found = measure(&database, database.options.get_port(), inbox("inbox")).await;
    assert_eq!(found, ROUND_TRIPS);
}

#[tokio::test]
async fn through_pgbouncer_only_the_unprepared_claim_takes_one_more_round_trip() {
    let database = prepared().await;
    let pgbouncer = Pgbouncer::start(database.options.get_port(), "transaction").await;
    let inbox = inbox("inbox").without_prepared_statements();
    let found = measure(&database, pgbouncer.port, inbox).await;
    assert_eq!(found, ROUND_TRIPS.map(|round_trips| round_trips + 1));
}
