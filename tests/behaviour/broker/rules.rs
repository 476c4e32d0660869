//! The rules of the consumer that have nothing to do with a broker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Instant,
};

use inboxd::consumer::{MessageId, broker::MemorySource};
use sqlx::Executor;

use super::*;

/// Consumes all messages, and returns the reasons of the dead letters.
pub(super) async fn consume<F: Future<Output = anyhow::Result<()>>>(
    consumer: Consumer,
    messages: Vec<RawDelivery>,
    handler: impl FnOnce(HandlerTransaction, Delivery) -> F + Clone,
) -> Vec<String> {
    let (count, source) = (messages.len(), MemorySource::new(messages));
    let run = consumer.run(source.clone(), pending::<()>(), handler);
    timeout(PATIENCE, run).await.unwrap().unwrap();
    assert_eq!(source.acknowledged(), count);
    let reason = |letter: &RawDelivery| letter.header(REASON_HEADER).unwrap().to_owned();
    source.dead_letters().iter().map(reason).collect()
}

#[tokio::test]
async fn nothing_is_acknowledged_while_the_database_is_away_and_the_consumer_can_stop() {
    let server = Server::start(&[]);
    let database = prepare(server.database().await).await;
    let options = PgPoolOptions::new().acquire_timeout(Duration::from_millis(500));
    let pool = options.connect_lazy_with(database.options.clone());
    let first = consumer(&pool)
        .with_attempts(1)
        .with_prefetch(2)
        .with_shutdown_timeout(2 * PATIENCE);
    let (source, health) = (MemorySource::new(numbered(0..3, 1)), first.health());
    let once = std::sync::Once::new();
    let away = async {
        eventually("the handler", async || once.is_completed().then_some(())).await;
        paused(&health, "pool timed out").await;
        paused(&health, "whether the server accepts new connections").await;
    };
    let run = first.run(source.clone(), away, async |transaction, delivery| {
        once.call_once(|| server.stop());
        work(transaction, delivery).await
    });
    timeout(PATIENCE, run).await.unwrap().unwrap();
    assert_eq!(source.acknowledged(), 0);

    let second = consumer(&pool).with_attempts(1);
    let health = second.health();
    let back = async {
        paused(&health, "not available").await;
        server.resume();
    };
    tokio::join!(consume(second, numbered(0..3, 1), work), back);
    assert_worked_once_in_order(&database, 3).await;
}

#[tokio::test]
async fn batches_keep_their_size_through_an_outage_of_the_database() {
    let database = prepared().await;
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new()
        .acquire_timeout(Duration::from_millis(500))
        .connect_lazy_with(database.options.clone().port(proxy.port));
    let consumer = consumer(&pool).with_batches(20, PATIENCE);
    let (health, once) = (consumer.health(), std::sync::Once::new());
    let handler = async |transaction, delivery: Delivery| {
        if delivery.id == "5" {
            once.call_once(|| proxy.cut());
        }
        work(transaction, delivery).await
    };
    let restore = async {
        eventually("the outage", async || once.is_completed().then_some(())).await;
        paused(&health, "not available").await;
        proxy.restore();
    };

    tokio::join!(consume(consumer, numbered(0..60, 1), handler), restore);
    assert_worked_once_in_order(&database, 60).await;
    let commits = "select count(distinct xmin::text) from work";
    assert_eq!(database.value::<i64>(commits).await, 3);
}

#[tokio::test]
async fn a_message_that_looks_like_an_outage_does_not_hold_up_its_batch() {
    let database = prepared().await;
    let mut other = database.connect().await;
    let locked = MessageId::new("locked").unwrap().uuid();
    let claim = format!("begin; insert into inbox (message_id, topic) values ('{locked}', '')");
    other.execute(sqlx::AssertSqlSafe(claim)).await.unwrap();
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        let statement = match delivery.id.as_str() {
            "crash" => "select pg_terminate_backend(pg_backend_pid())",
            "full" => "do $$ begin raise disk_full; end $$",
            _ => return work(transaction, delivery).await,
        };
        transaction.execute(statement).await?;
        Ok(())
    };

    for (id, culprit) in ["crash", "full", "locked"].into_iter().enumerate() {
        let source = MemorySource::new([message(culprit, "sound"), message(id, "sound")]);
        let consumer = consumer(&database.pool).with_batches(2, PATIENCE);
        let run = consumer.run(source, worked(&database, id + 1), handler);
        run.await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn no_migration_uses_up_an_attempt() {
    let database = prepared().await;
    let mut migration = database.connect().await;
    for (begin, cause, end) in [
        ("begin; lock work", "55P03", "commit"),
        ("begin; lock inbox", "55P03", "commit"),
        (
            "alter table work drop key",
            "42703",
            "alter table work add key bytea",
        ),
    ] {
        database
            .execute("delete from inbox; delete from work")
            .await;
        migration.execute(begin).await.unwrap();
        let consumer = consumer(&database.pool)
            .with_attempts(1)
            .with_batches(2, PATIENCE);
        let health = consumer.health();
        let finish = async {
            paused(&health, cause).await;
            migration.execute(end).await.unwrap();
        };
        tokio::join!(consume(consumer, numbered(0..3, 1), work), finish);
        assert_worked_once_in_order(&database, 3).await;
        assert_eq!(
            database.value::<i32>("select max(attempt) from work").await,
            1
        );
    }
}

#[tokio::test]
async fn a_read_only_connection_is_replaced() {
    let database = prepared().await;
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .connect_lazy_with(database.options.clone());
    pool.execute("set default_transaction_read_only = on")
        .await
        .unwrap();
    consume(consumer(&pool).with_attempts(1), numbered(0..1, 1), work).await;
    assert_worked_once_in_order(&database, 1).await;
}

#[tokio::test]
async fn only_a_message_that_ends_its_session_each_time_is_dead_lettered() {
    let database = prepared().await;
    let runs = AtomicUsize::new(0);
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        if delivery.id == "0" || runs.fetch_add(1, Ordering::SeqCst) < 3 {
            transaction
                .execute("select pg_terminate_backend(pg_backend_pid())")
                .await?;
        }
        work(transaction, delivery).await
    };
    let dead = consume(
        consumer(&database.pool).with_attempts(2),
        numbered(0..2, 1),
        handler,
    )
    .await;
    assert!(
        dead[0].contains("the database is not available"),
        "{dead:?}"
    );
    assert_worked_once_in_order(&database, 1).await;
}

#[tokio::test]
async fn a_handler_that_never_returns_is_dead_lettered() {
    let database = prepared().await;
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_timeout(Duration::from_secs(1));
    let dead = consume(consumer, numbered(0..1, 1), |_, _| pending()).await;
    let reason = "the handler was too slow: the transaction exceeded its time limit of 1s; make \
        the handler faster, or raise the limit with Consumer::with_timeout or Inbox::with_timeout";
    assert_eq!(dead, [reason]);
}

#[tokio::test]
async fn a_slow_handler_that_the_server_ends_is_not_taken_for_an_outage() {
    let database = prepared().await;
    // The server's reason is the answer to the next statement, to the commit, or to the rollback.
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        let pid: i32 = sqlx::query_scalar("select pg_backend_pid()")
            .fetch_one(&mut *transaction)
            .await?;
        let limit = "set local idle_in_transaction_session_timeout = 50";
        transaction.execute(limit).await?;
        let has_ended = format!("select from pg_stat_activity having every(pid <> {pid})");
        database.wait_for(&has_ended).await;
        match delivery.id.as_str() {
            "statement" => work(transaction, delivery).await,
            "commit" => Ok(()),
            _ => anyhow::bail!("the mail server does not answer"),
        }
    };
    for id in ["statement", "commit", "rollback"] {
        let consumer = consumer(&database.pool).with_attempts(1);
        let dead = consume(consumer, vec![message(id, "sound")], handler).await;
        assert!(dead[0].starts_with("the handler was too slow"), "{dead:?}");
        assert!(dead[0].contains("or raise idle_in_transaction"), "{dead:?}");
        assert!(dead[0].contains("25P03"), "{dead:?}");
    }
}

/// Lets two messages wait for one locked row, for longer than `limit`. The second waits twice in
/// one statement: for the first message's place in the queue, and then for the row.
async fn assert_locked_row_uses_no_attempt(
    database: &Database,
    consumer: Consumer,
    limit: Duration,
) {
    database
        .execute("create table stock as select 2 as amount")
        .await;
    let mut owner = database.connect().await;
    let lock = "begin; select from stock for update";
    owner.execute(lock).await.unwrap();

    let calls = AtomicUsize::new(0);
    let handler = async |mut transaction: HandlerTransaction, delivery| {
        calls.fetch_add(1, Ordering::SeqCst);
        transaction.execute("select pg_sleep(0.1)").await?;
        transaction
            .execute("update stock set amount = amount - 1")
            .await?;
        work(transaction, delivery).await
    };
    let release = async {
        let have_begun = async || (calls.load(Ordering::SeqCst) >= 2).then_some(());
        eventually("both handlers", have_begun).await;
        tokio::time::sleep(limit).await;
        owner.execute("commit").await.unwrap();
    };
    let consume = consume(consumer.with_attempts(1), numbered(0..2, 1), handler);
    assert_eq!(tokio::join!(consume, release).0, [""; 0]);
    assert_worked_once_in_order(database, 2).await;
}

/// A consumer whose own lock timeout is longer than any other limit.
fn patient_consumer(pool: &PgPool) -> Consumer {
    consumer_of("billing", inbox("inbox").with_lock_timeout(PATIENCE), pool)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_wait_for_a_locked_row_ends_before_the_transaction_timeout_of_the_server() {
    let database = prepared().await;
    if database.lacks("transaction_timeout", 17).await {
        return;
    }
    let limit = [("transaction_timeout", "6s")];
    let pool = PgPool::connect_lazy_with(database.options.clone().options(limit));
    let consumer = patient_consumer(&pool);
    assert_locked_row_uses_no_attempt(&database, consumer, Duration::from_secs(7)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_wait_for_a_locked_row_ends_before_the_time_limit_of_the_consumer() {
    let database = prepared().await;
    let consumer = patient_consumer(&database.pool).with_timeout(Duration::from_secs(6));
    assert_locked_row_uses_no_attempt(&database, consumer, Duration::from_secs(7)).await;
}

/// A pool on the server's Unix socket, whose sessions end after half a second without a statement.
fn impatient_socket_pool(server: &Server, database: &Database) -> PgPool {
    let limit = [("idle_in_transaction_session_timeout", "500")];
    let options = database.options.clone().socket(&server.folder);
    PgPoolOptions::new().connect_lazy_with(options.options(limit))
}

async fn outlast_session(transaction: &mut HandlerTransaction) -> sqlx::Result<()> {
    let pid: i32 = sqlx::query_scalar("select pg_backend_pid()")
        .fetch_one(&mut **transaction)
        .await?;
    // The session leaves `pg_stat_activity` before its socket is closed.
    let process = format!("/proc/{pid}");
    let has_ended = async || (!std::path::Path::new(&process).exists()).then_some(());
    eventually("the end of the session", has_ended).await;
    Ok(())
}

#[tokio::test]
async fn a_slow_handler_that_the_server_ends_is_recognised_over_a_unix_socket() {
    let server = Server::start(&[]);
    let database = prepare(server.database().await).await;
    let pool = impatient_socket_pool(&server, &database);
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        outlast_session(&mut transaction).await?;
        match delivery.id.as_str() {
            "statement" => work(transaction, delivery).await,
            "commit" => Ok(()),
            _ => anyhow::bail!("the mail server does not answer"),
        }
    };
    for id in ["statement", "commit", "rollback"] {
        let consumer = consumer(&pool).with_attempts(1);
        let dead = consume(consumer, vec![message(id, "sound")], handler).await;
        assert!(dead[0].starts_with("the handler was too slow"), "{dead:?}");
        assert!(dead[0].contains("or raise idle_in_transaction"), "{dead:?}");
    }
}

#[tokio::test]
async fn a_postponement_uses_no_attempt_even_if_the_server_has_closed_the_unix_socket() {
    let server = Server::start(&[]);
    let database = prepare(server.database().await).await;
    let pool = impatient_socket_pool(&server, &database);
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        if delivery.attempt == 1 {
            outlast_session(&mut transaction).await?;
            return Err(Failure::retry_after(Duration::ZERO, "not yet").into());
        }
        work(transaction, delivery).await
    };
    let consumer = consumer(&pool).with_attempts(1);
    assert_eq!(consume(consumer, numbered(0..1, 1), handler).await, [""; 0]);
    assert_worked_once_in_order(&database, 1).await;
}

#[tokio::test]
async fn a_postponed_message_holds_up_only_its_own_key() {
    let database = prepared().await;
    let (others, pause) = (AtomicUsize::new(0), Duration::from_millis(500));
    let start = Instant::now();
    let handler = async |transaction, delivery: Delivery| {
        if delivery.id == "0" && (others.load(Ordering::SeqCst) < 50 || delivery.attempt < 3) {
            assert!(start.elapsed() >= pause * (delivery.attempt - 1));
            return Err(Failure::retry_after(pause, "not yet").into());
        }
        others.fetch_add(1, Ordering::SeqCst);
        work(transaction, delivery).await
    };
    let consumer = consumer(&database.pool)
        .ordered_by(key)
        .with_attempts(1)
        .with_concurrency(1);
    consume(consumer, numbered(0..100, 2), handler).await;
    assert_worked_once_in_order(&database, 100).await;
}

#[tokio::test]
async fn poison_of_each_kind_is_isolated_and_the_others_commit_together() {
    let database = prepared().await;
    database
        .execute(
            "alter table work add unique (id) initially deferred;
            alter table inbox add check (topic <> 'refused')",
        )
        .await;
    let mut messages = numbered(0..200, 1);
    messages[10].payload = "poison".into();
    messages[20].payload = "malformed".into();
    messages[60].topic = "refused".into();
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        let statement = match delivery.id.as_str() {
            "110" => "select 1 / 0",
            "160" => "insert into work (id) values ('fails at commit'), ('fails at commit')",
            _ => return work(transaction, delivery).await,
        };
        let _ignored = transaction.execute(statement).await;
        Ok(())
    };
    let consumer = consumer(&database.pool)
        .ordered_by(key)
        .with_attempts(1)
        .with_batches(50, PATIENCE);
    assert_eq!(consume(consumer, messages, handler).await.len(), 5);
    assert_worked_once_in_order(&database, 195).await;
    let commits: i64 = database
        .value("select count(distinct xmin::text) from work")
        .await;
    assert!(commits < 40, "{commits}");
}

#[tokio::test]
async fn a_panic_in_a_function_of_the_user_rejects_only_its_message() {
    let database = prepared().await;
    database
        .execute("create table own (tenant int, id text, primary key (tenant, id))")
        .await;
    let id = IdSource::custom(|delivery| MessageId::new(delivery.header("event-id").unwrap()).ok());
    let inbox = Inbox::new("own").unwrap().with_id_column("id");
    let consumer = Consumer::new("billing", inbox, database.pool.clone(), id)
        .ordered_by(|delivery| Some(key(delivery).unwrap()))
        .with_column("tenant", |delivery| {
            Ok(Some((6 / delivery.id.as_str().parse::<i32>()?).to_string()))
        });
    let mut messages = vec![Delivery::new(QUEUE, "no id"), message(9, "no key")];
    messages.extend(numbered(0..3, 1));
    assert_eq!(consume(consumer, messages, work).await.len(), 3);
    assert_worked_once_in_order(&database, 2).await;
}

#[tokio::test]
async fn a_message_that_leaves_a_required_column_null_waits_and_the_others_go_on() {
    let database = prepared().await;
    database
        .execute("alter table inbox add tenant text not null")
        .await;
    let consumer = consumer(&database.pool)
        .with_attempts(1)
        .with_column("tenant", |delivery| Ok(key(delivery)))
        .with_concurrency(1);
    let health = consumer.health();
    let repair = async {
        worked(&database, 2).await;
        paused(&health, "23502").await;
        database
            .execute("alter table inbox alter tenant drop not null")
            .await;
    };
    let messages = [numbered(0..2, 1), vec![message(9, "no key")]].concat();
    tokio::join!(consume(consumer, messages, work), repair);
    assert_worked_once_in_order(&database, 3).await;
}

#[tokio::test]
async fn no_more_than_the_prefetch_is_taken_from_a_backlog() {
    let database = prepared().await;
    let (taken, done) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    let counter = Arc::clone(&taken);
    let consumer = consumer(&database.pool)
        .with_prefetch(20)
        .with_attempts(1)
        .ordered_by(move |_| {
            counter.fetch_add(1, Ordering::SeqCst);
            None
        });
    let handler = async |_, _| {
        assert!(taken.load(Ordering::SeqCst) <= done.fetch_add(1, Ordering::SeqCst) + 20);
        Ok(())
    };
    assert_eq!(
        consume(consumer, numbered(0..100, 1), handler).await,
        [""; 0]
    );
}

#[tokio::test]
async fn a_wrong_database_or_inbox_ends_the_run() {
    let database = database().await;
    let run = async |pool| refusal(consumer(pool), MemorySource::new(numbered(0..1, 1))).await;
    let nowhere = Database::on_port(database.options.get_port(), "nowhere");
    assert!(run(&nowhere.pool).await.contains("3D000"));
    let text = run(&database.pool).await;
    assert!(text.contains("(42P01); create the inbox with"), "{text}");
    database
        .execute("create table inbox (message_id uuid unique, body text not null)")
        .await;
    assert!(run(&database.pool).await.contains("body"));
}

#[tokio::test]
async fn a_spawned_consumer_takes_handlers_that_own_or_borrow_their_state() {
    let pool = prepared().await.pool;
    let task = tokio::spawn(async move {
        let count = Arc::new(AtomicUsize::new(0));
        let source = |id| MemorySource::new([message(id, "sound")]);
        let (first, second) = (Arc::clone(&count), Arc::clone(&count));
        consumer(&pool)
            .run(source(1), pending::<()>(), async move |_, _| {
                first.fetch_add(1, Ordering::SeqCst);
                anyhow::Ok(())
            })
            .await?;
        consumer(&pool)
            .run(source(2), pending::<()>(), move |_, _| async move {
                second.fetch_add(1, Ordering::SeqCst);
                Ok::<_, Failure>(())
            })
            .await?;
        consumer(&pool)
            .run(source(3), pending::<()>(), async |mut transaction, _| {
                count.fetch_add(1, Ordering::SeqCst);
                sqlx::query("select").execute(&mut *transaction).await?;
                Ok::<_, inboxd::consumer::BoxError>(())
            })
            .await?;
        anyhow::Ok(count.load(Ordering::SeqCst))
    });
    assert_eq!(task.await.unwrap().unwrap(), 3);
}

#[tokio::test]
async fn the_text_of_a_missing_value_is_treated_like_an_empty_id() {
    let database = prepared().await;
    let ids = ["", "null", "NULL", "nil", "<nil>", "None", "undefined"];
    let json_strings = ids.map(|id| message(serde_json::json!(id), "sound"));
    let messages = [ids.map(|id| message(id, "sound")), json_strings].concat();
    let consumer = consumer(&database.pool).with_pause_threshold(None);
    let reasons = consume(consumer, messages, work).await;
    assert_eq!(reasons.len(), 2 * ids.len());
    for reason in reasons {
        assert!(reason.contains("no valid message id"), "{reason}");
    }
}
