//! Connections to the database that go silent. These tests mostly wait, so each runs its cases
//! concurrently. `slowness.rs` has the harmless situations that look similar.

use futures_util::future::join_all;
use inboxd::consumer::{
    Isolation, Message, MessageId, Outcome,
    broker::{MemoryReceipt, MemorySource, Received},
};
use tokio::time::sleep;

use super::{rules::consume, *};
use crate::support::{Loss, ServerSide};

const LIMIT: Duration = Duration::from_secs(5);
const MESSAGES_PER_CASE: usize = 4;

/// Delivers nothing before the token's signal.
pub(super) struct Gated(pub(super) MemorySource, pub(super) CancellationToken);

impl Source for Gated {
    const SYSTEM: &'static str = "gated";

    type Receipt = MemoryReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<MemoryReceipt>>, SourceError> {
        self.1.cancelled().await;
        self.0.next().await
    }

    async fn close(self) {}
}

/// A pool that a single silent connection fills.
pub(super) async fn pool_of_one(database: &Database, acquire_timeout: Duration) -> (PgPool, Proxy) {
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .acquire_timeout(acquire_timeout)
        .connect_lazy_with(database.options.clone().port(proxy.port));
    (pool, proxy)
}

#[derive(Debug, Clone, Copy)]
struct Case {
    /// `None` silences the connection while it is idle in the pool.
    loss: Option<Loss>,
    server_side: ServerSide,
    has_batch_handler: bool,
}

fn cases() -> Vec<Case> {
    let losses = [
        Some(Loss::Request("begin")),
        // Only the claim sends the topic.
        Some(Loss::AnswerTo(QUEUE)),
        Some(Loss::Request("insert into work")),
        Some(Loss::Request("commit")),
        Some(Loss::AnswerTo("commit")),
        // The return to the pool ends the transaction that the last commit has begun.
        Some(Loss::Request("ROLLBACK")),
        None,
    ];
    let mut cases = Vec::new();
    for loss in losses {
        for server_side in [ServerSide::Open, ServerSide::Closed] {
            for has_batch_handler in [false, true] {
                cases.push(Case {
                    loss,
                    server_side,
                    has_batch_handler,
                });
            }
        }
    }
    cases
}

/// Takes long enough that the connection returns to the pool after each transaction.
async fn record_slowly(
    mut transaction: HandlerTransaction,
    deliveries: Vec<Delivery>,
) -> anyhow::Result<()> {
    sleep(Duration::from_millis(150)).await;
    record_batch(&mut transaction, &deliveries).await
}

/// Consumes the messages of a case. Returns the proxy, which keeps the abandoned session open.
async fn consume_through_silence(database: &Database, number: usize, case: Case) -> Proxy {
    // An idle connection must be replaced long before the pool would give up on it.
    let acquire_timeout = if case.loss.is_some() { LIMIT } else { PATIENCE };
    let (pool, proxy) = pool_of_one(database, acquire_timeout).await;
    let consumer = consumer(&pool)
        .ordered_by(move |_| Some(number.to_string()))
        .with_attempts(1)
        .with_timeout(LIMIT);
    let health = consumer.health();
    let first_id = number * MESSAGES_PER_CASE;
    let memory = MemorySource::new(numbered(first_id..first_id + MESSAGES_PER_CASE, 1));
    let gate = CancellationToken::new();
    let source = Gated(memory.clone(), gate.clone());

    let silence = async {
        working(&health).await;
        let is_idle = async || (pool.num_idle() == 1).then_some(());
        eventually("an idle connection", is_idle).await;
        match case.loss {
            Some(loss) => proxy.silence_at(loss, case.server_side),
            None => proxy.silence(case.server_side),
        }
        gate.cancel();
        sleep(PATIENCE).await;
        panic!("{case:?} is stuck: {:?}", health.status());
    };
    if case.has_batch_handler {
        let consumer = consumer.with_batches(2, LIMIT);
        consumer
            .run_batches(source, silence, record_slowly)
            .await
            .unwrap();
    } else {
        let handler = |transaction, delivery| record_slowly(transaction, vec![delivery]);
        consumer.run(source, silence, handler).await.unwrap();
    }

    assert!(!proxy.is_silence_pending(), "{case:?}");
    assert_eq!(memory.acknowledged(), MESSAGES_PER_CASE, "{case:?}");
    let dead = memory.dead_letters();
    assert!(dead.is_empty(), "{case:?}: {dead:?}");
    proxy
}

#[tokio::test]
#[ignore = "slow"]
async fn every_message_is_processed_once_wherever_its_connection_goes_silent() {
    let server = Server::start(&[]);
    let database = prepare(server.database().await).await;
    let runs = cases()
        .into_iter()
        .enumerate()
        .map(|(number, case)| consume_through_silence(&database, number, case));
    let proxies = join_all(runs).await;

    assert_worked_once_in_order(&database, proxies.len() * MESSAGES_PER_CASE).await;
    let none_abandoned = "select from pg_stat_activity having every(state !~ 'in transaction')";
    database.wait_for(none_abandoned).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_consumer_starts_although_the_commit_that_registers_its_name_is_lost() {
    let database = prepared().await;
    let (pool, proxy) = pool_of_one(&database, LIMIT).await;
    proxy.silence_at(Loss::Request("commit"), ServerSide::Open);

    consume(consumer(&pool).with_timeout(LIMIT), numbered(0..1, 1), work).await;
    assert!(!proxy.is_silence_pending());
    assert_worked_once_in_order(&database, 1).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_silent_connection_is_named_in_the_status_and_in_the_log() {
    let database = prepared().await;
    let (log, _capturing) = capture_log();

    let cases = [("claim", QUEUE), ("handler", "insert into work")];
    let runs = cases.map(async |(id, request)| {
        let (pool, proxy) = pool_of_one(&database, LIMIT).await;
        proxy.silence_at(Loss::Request(request), ServerSide::Closed);
        let consumer = consumer(&pool)
            .with_timeout(LIMIT)
            .with_backoff(PATIENCE, PATIENCE);
        let health = consumer.health();
        let reported = paused(&health, "the connection has gone silent");
        let source = MemorySource::new([message(id, "sound")]);
        consumer.run(source, reported, work).await.unwrap();
    });
    join_all(runs).await;

    let log = std::fs::read_to_string(log).unwrap();
    assert_eq!(log.matches("abandoned a transaction").count(), 2, "{log}");
    assert!(!log.contains("make the handler faster"), "{log}");
}

#[tokio::test]
#[ignore = "slow"]
async fn an_outage_is_reported_long_before_the_time_limit_although_handlers_fill_the_pool() {
    let database = prepared().await;
    // The test gives up long before either of these limits could reveal the outage.
    let (pool, proxy) = pool_of_one(&database, 10 * PATIENCE).await;
    let consumer = consumer(&pool)
        .with_timeout(10 * PATIENCE)
        .with_shutdown_timeout(Duration::ZERO);
    let (health, cut) = (consumer.health(), CancellationToken::new());
    let handler = async |transaction, delivery| {
        proxy.silence(ServerSide::Open);
        proxy.mute();
        cut.cancel();
        work(transaction, delivery).await
    };
    let watch = async {
        timeout(PATIENCE, cut.cancelled()).await.unwrap();
        paused(&health, "did not respond").await;
        proxy.restore();
        working(&health).await;
    };
    let source = MemorySource::new(numbered(0..1, 1));
    consumer.run(source, watch, handler).await.unwrap();
}

#[tokio::test]
#[ignore = "slow"]
async fn a_claim_that_is_answered_just_after_the_time_limit_uses_up_no_attempt() {
    let database = prepared().await;
    let delay_first_claim = "create sequence claims;
        create function delay() returns trigger language plpgsql
            as $$ begin perform pg_sleep(6) where nextval('claims') = 1; return new; end $$;
        create trigger delay before insert on inbox for each row execute function delay()";
    database.execute(delay_first_claim).await;

    let consumer = consumer(&database.pool)
        .with_timeout(LIMIT)
        .with_attempts(1);
    let handler = |transaction, delivery| record_slowly(transaction, vec![delivery]);
    assert_eq!(consume(consumer, numbered(0..1, 1), handler).await, [""; 0]);
    assert_worked_once_in_order(&database, 1).await;
}

async fn show(connection: &mut sqlx::PgConnection, name: &str) -> sqlx::Result<String> {
    let show = sqlx::query_scalar("select current_setting($1)").bind(name);
    show.fetch_one(connection).await
}

#[tokio::test]
async fn each_transaction_limits_statements_and_idle_time_and_a_lower_limit_of_the_server_stays() {
    let database = prepared().await;
    let (idle, statement) = ("idle_in_transaction_session_timeout", "statement_timeout");
    for (name, of_server, limit, expected) in [
        (idle, "0", None, "75s"),
        (idle, "1h", None, "75s"),
        (idle, "50s", None, "50s"),
        (idle, "0", Some(Duration::from_secs(600)), "615s"),
        (idle, "0", Some(Duration::MAX), "2147483647ms"),
        (statement, "0", None, "61s"),
        (statement, "1h", None, "61s"),
        (statement, "50s", None, "50s"),
        (statement, "1min", None, "1min"),
        (statement, "1d", None, "61s"),
        (
            statement,
            "0",
            Some(Duration::from_micros(30_000_500)),
            "31s",
        ),
    ] {
        database.execute("delete from inbox").await;
        let setting = [(name, of_server)];
        let pool = PgPoolOptions::new()
            .max_connections(1)
            .connect_lazy_with(database.options.clone().options(setting));
        let mut inbox = Inbox::new("inbox")
            .unwrap()
            .with_isolation(Isolation::RepeatableRead);
        let id = IdSource::header("event-id");
        let mut consumer =
            Consumer::new("billing", inbox.clone(), pool.clone(), id).with_attempts(1);
        if let Some(limit) = limit {
            consumer = consumer.with_timeout(limit);
            inbox = inbox.with_timeout(limit);
        }

        // The later messages run in chained transactions.
        let handler = async |mut transaction: HandlerTransaction, _| {
            assert_eq!(show(&mut transaction, name).await?, expected);
            Ok(())
        };
        assert_eq!(consume(consumer, numbered(0..5, 1), handler).await, [""; 0]);

        let message = Message::new(MessageId::new("other").unwrap(), QUEUE);
        let read = async |mut transaction: HandlerTransaction| show(&mut transaction, name).await;
        let outcome = inbox.process(&pool, &message, read).await.unwrap();
        assert_eq!(outcome, Outcome::Processed(expected.to_owned()));
        if limit.is_none() {
            let found = HandlerTransaction::run(&pool, read).await.unwrap();
            assert_eq!(found, expected);
        }

        let mut connection = pool.acquire().await.unwrap();
        assert_eq!(show(&mut connection, name).await.unwrap(), of_server);
    }
}
