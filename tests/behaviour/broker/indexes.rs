//! Unique indexes that could make a new message look like a duplicate.

use inboxd::consumer::{Error, Isolation, Message, MessageId, Outcome, broker::MemorySource};
use sqlx::Executor;

use super::*;
use crate::support::scenario::{FIRST_PARTITION, GUARDED, Scenario, UUIDV7, message_id};

const ORDINARY: &str = "create table inbox (message_id uuid primary key, topic text)";

async fn process(inbox: &Inbox, pool: &PgPool, number: u32) -> Result<Outcome<()>, Error> {
    let message = Message::new(MessageId::new(message_id(number)).unwrap(), QUEUE);
    let nothing = async |_| anyhow::Ok(());
    inbox.process(pool, &message, nothing).await
}

/// Adds a unique index on the topic while the insert of a new message waits for it. Returns the
/// error of that message.
async fn clash_during_migration(
    scenario: &Scenario,
    inbox: &Inbox,
    pool: &PgPool,
    table: &str,
) -> Error {
    for expected in [Outcome::Processed(()), Outcome::Duplicate] {
        assert_eq!(process(inbox, pool, 1).await.unwrap(), expected);
    }
    let index = format!("create unique index clash on {table} (topic)");
    let mut migration = scenario.open_transaction(&index).await;
    let finish = async {
        let is_waiting = "select from pg_locks where not granted";
        scenario.wait_for(is_waiting).await;
        migration.execute("commit").await.unwrap();
    };
    let (result, ()) = tokio::join!(process(inbox, pool, 2), finish);
    result.expect_err(table)
}

fn inboxes() -> [Inbox; 2] {
    let inbox = || Inbox::new("inbox").unwrap().with_lock_timeout(PATIENCE);
    [inbox(), inbox().with_isolation(Isolation::RepeatableRead)]
}

#[tokio::test]
async fn a_clash_on_an_index_for_which_the_insert_has_waited_is_no_duplicate() {
    for mode in [None, Some(GUARDED), Some(UUIDV7)] {
        let scenario = Scenario::empty().await;
        let (schema, table) = match mode {
            None => ("public", "inbox"),
            Some(_) => ("inboxd_partitions", FIRST_PARTITION),
        };
        match mode {
            None => scenario.app.execute(ORDINARY).await,
            Some(mode) => _ = scenario.ok(&["init", mode]).await,
        }
        for inbox in inboxes() {
            let (pool, table) = (&scenario.app.pool, format!("{schema}.{table}"));
            let error = clash_during_migration(&scenario, &inbox, pool, &table).await;
            assert!(error.to_string().contains("another unique key"), "{error}");
            assert_eq!(process(&inbox, pool, 1).await.unwrap(), Outcome::Duplicate);

            let reset = format!("drop index {schema}.clash; delete from inbox");
            scenario.app.execute(&reset).await;
        }
    }
}

#[tokio::test]
async fn a_role_without_select_stops_at_a_new_index_until_it_is_dropped() {
    let scenario = Scenario::empty().await;
    scenario.app.execute(ORDINARY).await;
    let role = "create role writer login; grant insert on inbox to writer";
    scenario.admin.execute(role).await;
    let pool = scenario.admin.as_role("writer").pool;
    for inbox in inboxes() {
        let error = clash_during_migration(&scenario, &inbox, &pool, "inbox").await;
        assert!(error.to_string().contains("grant SELECT"), "{error}");

        scenario.app.execute("drop index clash").await;
        let outcome = process(&inbox, &pool, 2).await.unwrap();
        assert_eq!(outcome, Outcome::Processed(()));
        scenario.app.execute("delete from inbox").await;
    }
}

#[tokio::test]
async fn after_a_new_index_only_the_new_messages_of_a_batch_become_dead_letters() {
    let database = prepared().await;
    let of_topic = |id: usize, topic: usize| {
        Delivery::new(topic.to_string(), "sound").with_header("event-id", id.to_string())
    };
    let inbox = inbox("inbox");
    let stored = || (0..16).map(|id| of_topic(id, id));
    let consumer = || consumer_of("billing", inbox.clone(), &database.pool).with_attempts(1);
    rules::consume(consumer(), stored().collect(), work).await;
    let partition: String = database
        .value("select min(tableoid::regclass::text) from inbox")
        .await;

    let (consumer, gate) = (
        consumer().with_batches(20, PATIENCE),
        CancellationToken::new(),
    );
    let memory = MemorySource::new(stored().chain((0..4).map(|n| of_topic(100 + n, n))));
    let health = consumer.health();
    let migrate = async {
        working(&health).await;
        let index = format!("create unique index on {partition} (topic)");
        database.execute(&index).await;
        gate.cancel();
        tokio::time::sleep(PATIENCE).await;
    };
    let source = silence::Gated(memory.clone(), gate.clone());
    consumer.run(source, migrate, work).await.unwrap();

    let dead = memory.dead_letters();
    let mut ids: Vec<_> = dead.iter().flat_map(|it| it.header(ID_HEADER)).collect();
    ids.sort();
    assert_eq!(ids, ["100", "101", "102", "103"]);
    assert_eq!(memory.acknowledged(), 20);
}

#[tokio::test]
async fn an_index_on_the_id_alone_beside_a_wider_key_is_refused_until_one_is_dropped() {
    let database = database().await;
    let table =
        "create table inbox (consumer text, message_id text, unique (consumer, message_id))";
    database.execute(table).await;
    let inbox = inbox("inbox");
    let process = async |name: &str| {
        let message = Message::new(MessageId::new("1").unwrap(), QUEUE).with("consumer", name);
        let nothing = async |_| anyhow::Ok(());
        inbox.process(&database.pool, &message, nothing).await
    };
    assert_eq!(process("billing").await.unwrap(), Outcome::Processed(()));

    let narrow = "create unique index narrow on inbox (message_id)";
    database.execute(narrow).await;
    let running = process("shipping").await.unwrap_err().to_string();
    let starting = refusal(consumer(&database.pool), MemorySource::new([])).await;
    for error in [running, starting] {
        assert!(error.contains("either could be the message key"), "{error}");
    }

    database.execute("drop index narrow").await;
    assert_eq!(process("shipping").await.unwrap(), Outcome::Processed(()));
}
