//! The library's own round trips to PostgreSQL for new messages, directly and through PgBouncer in
//! transaction mode. The handlers send nothing.

use std::sync::Mutex;

use inboxd::consumer::{Message, MessageId, broker::MemorySource};
use sqlx::Executor;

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
    /// Returns a meter, and a pool whose connections go through it to this port.
    async fn start(database: &Database, port: u16, connections: u32) -> (Self, PgPool) {
        let proxy = Proxy::start(port).await;
        let options = database.options.clone().port(proxy.port);
        let pool = PgPoolOptions::new()
            .max_connections(connections)
            .connect_lazy_with(options.extra_float_digits(None));
        let readings = Mutex::default();
        (Self { proxy, readings }, pool)
    }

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
    let (meter, pool) = Meter::start(database, port, 1).await;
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

#[tokio::test]
async fn without_a_backlog_a_message_takes_three_round_trips_and_eight_statements() {
    let server = Server::start(&[("log_statement", "all")]);
    let database = prepare(server.database().await).await;
    let (meter, pool) = Meter::start(&database, server.port, 10).await;

    // Each message arrives only after the previous one has been acknowledged.
    let consumer = consumer(&pool).with_prefetch(1);
    let source = MemorySource::new(numbered(0..TRANSACTIONS, 1));
    let run = consumer.run(source, tokio::time::sleep(PATIENCE), |_, _| meter.read());
    run.await.unwrap();

    // One entry of the log has all statements of a request. Only the claim is prepared.
    let log = server.log();
    let statements_after_each_claim = log.rsplit("LOG:  execute").map(|entries| {
        let requests = entries.split("LOG:  statement:").skip(1);
        requests.map(|sql| sql.split(';').count()).sum::<usize>()
    });
    let between_claims = statements_after_each_claim.take(TRANSACTIONS).skip(1);
    let statements = 1 + between_claims.min().unwrap();
    assert_eq!((meter.take_round_trips(1), statements), (3, 8));
}

#[tokio::test]
async fn a_connection_that_waits_for_a_message_leaves_its_session_to_other_clients_of_pgbouncer() {
    let database = prepared().await;
    let pgbouncer = Pgbouncer::start(database.options.get_port(), "transaction").await;
    let (meter, pool) = Meter::start(&database, pgbouncer.port, 10).await;
    let (_other_meter, others) = Meter::start(&database, pgbouncer.port, 2).await;
    // This leaves one session, which another client needs before each message.
    let _open_transaction = others.begin().await.unwrap();
    let other_client = || async {
        others.execute("select").await.unwrap();
    };

    // A commit that has expected a further message in vain is followed by a rollback.
    for (first_id, blocked, round_trips) in [(0, Vec::new(), 4), (1_000, blocked_key(), 5)] {
        let consumer = consumer_of(
            "billing",
            inbox("inbox").without_prepared_statements(),
            &pool,
        )
        .ordered_by(key)
        .with_prefetch(blocked.len() + 1);
        let messages = [blocked, numbered(first_id..first_id + TRANSACTIONS, 1)];
        let memory = MemorySource::new(messages.concat());
        let done = eventually("all messages", async || {
            (memory.acknowledged() == TRANSACTIONS).then_some(())
        });
        let handler = async |_, delivery: Delivery| match delivery.payload.as_slice() {
            b"postponed" => Err(Failure::retry_after(PATIENCE, "not yet").into()),
            _ => meter.read().await,
        };
        let run = consumer.run(Paced(memory.clone(), other_client), done, handler);
        run.await.unwrap();

        // So few suffice only if the connection has not gone back to its pool meanwhile.
        let found = meter.take_round_trips(1);
        assert!(found <= round_trips, "{found} round trips");
    }
}
