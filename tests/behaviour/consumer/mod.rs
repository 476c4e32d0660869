//! The library for consumers. Its promise: the work of a message is committed once, whatever fails,
//! and `Ok` is returned only after that.

mod errors;
mod owners;
mod replay;
mod storm;
mod tables;
mod time_limit;

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    sync::atomic::{AtomicU32, Ordering},
    task::Poll,
    time::Duration,
};

use futures_util::FutureExt;
use inboxd::consumer::{
    BoxError, Claim, Disposition, Error, ErrorKind, HandlerTransaction, Inbox, Message, MessageId,
    Outcome, commit,
};
use sqlx::{PgPool, Row, postgres::PgPoolOptions};
use tokio_util::sync::CancellationToken;

use crate::support::{
    Database, Proxy, Server,
    broker::{capture_log, logged},
    database, inboxd,
};

/// An inbox as `inboxd init` creates it, and a table in which handlers record their work without
/// any check.
async fn create_tables(database: &Database) -> Inbox {
    inboxd(database, &["init"]).run().await.success();
    database
        .execute("create table work (message_id uuid not null)")
        .await;
    Inbox::new("inbox").unwrap()
}

fn message(name: &str) -> Message {
    Message::new(MessageId::new(name).unwrap(), "orders")
}

async fn work(
    mut connection: impl std::ops::DerefMut<Target = sqlx::PgConnection>,
    id: &MessageId,
) -> Result<(), BoxError> {
    let insert = sqlx::query("insert into work values ($1)").bind(id.uuid());
    insert.execute(&mut *connection).await?;
    Ok(())
}

async fn process(inbox: &Inbox, pool: &PgPool, message: &Message) -> Result<Outcome<()>, Error> {
    inbox
        .process(pool, message, |transaction| work(transaction, &message.id))
        .await
}

async fn pool(database: &Database, connections: u32) -> PgPool {
    let options = PgPoolOptions::new().max_connections(connections);
    options
        .connect_with(database.options.clone())
        .await
        .unwrap()
}

#[tokio::test]
async fn a_message_is_processed_once_and_is_a_duplicate_afterwards() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let message = message("order-1");
    assert_eq!(
        process(&inbox, &database.pool, &message).await.unwrap(),
        Outcome::Processed(())
    );
    assert_eq!(
        process(&inbox, &database.pool, &message).await.unwrap(),
        Outcome::Duplicate
    );
    let mut transaction = database.pool.begin().await.unwrap();
    assert_eq!(
        inbox.claim(&mut transaction, &message).await.unwrap(),
        Claim::Duplicate
    );
    assert_eq!(database.value::<i64>("select count(*) from work").await, 1);
}

#[tokio::test]
async fn a_table_without_a_topic_needs_only_the_id() {
    let database = database().await;
    let tables = "create table inbox (message_id text primary key);
        create table work (message_id uuid not null)";
    database.execute(tables).await;
    let inbox = Inbox::new("inbox").unwrap();
    let message = Message::from(MessageId::new("order-1").unwrap());
    for is_duplicate in [false, true] {
        let outcome = process(&inbox, &database.pool, &message).await.unwrap();
        assert_eq!(outcome.is_duplicate(), is_duplicate);
    }
}

#[tokio::test]
async fn a_message_in_progress_is_neither_new_nor_a_duplicate_and_holds_up_no_other() {
    let database = database().await;
    let inbox = create_tables(&database)
        .await
        .with_lock_timeout(Duration::from_millis(300));
    let (slow, other) = (message("slow"), message("other"));
    let mut owner = database.pool.begin().await.unwrap();
    assert_eq!(inbox.claim(&mut owner, &slow).await.unwrap(), Claim::New);

    let pool = pool(&database, 4).await;
    let waiting = (0..4).map(|_| process(&inbox, &pool, &slow));
    let (waited, other) = tokio::join!(
        futures_util::future::join_all(waiting),
        process(&inbox, &pool, &other)
    );
    for error in waited.into_iter().map(Result::unwrap_err) {
        assert_eq!(
            (error.kind(), error.disposition()),
            (ErrorKind::Locked, Disposition::Retry),
            "{error}"
        );
    }
    assert_eq!(other.unwrap(), Outcome::Processed(()));

    owner.rollback().await.unwrap();
    assert_eq!(
        process(&inbox, &pool, &slow).await.unwrap(),
        Outcome::Processed(())
    );
}

#[tokio::test]
async fn a_batch_is_processed_together_and_contains_each_message_once() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let [a, b, c] = ["a", "b", "c"].map(message);
    let _ = process(&inbox, &database.pool, &b).await.unwrap();
    let batch = [c.clone(), b.clone(), a.clone(), c.clone()];
    let (new, old) = (Outcome::Processed(()), Outcome::Duplicate);
    for expected in [[new, old, new, old], [old; 4]] {
        let results = inbox.process_batch(&database.pool, &batch, async |transaction, new| {
            assert_eq!(new, [0, 2]);
            work(transaction, &a.id).await
        });
        assert!(results.await.into_iter().map(Result::unwrap).eq(expected));
    }
    assert_eq!(database.value::<i64>("select count(*) from work").await, 2);

    let too_many: Vec<_> = (0..=Inbox::MAX_BATCH)
        .map(|number| message(&number.to_string()))
        .collect();
    let mut transaction = database.pool.begin().await.unwrap();
    let result = inbox.claim_batch(&mut transaction, &too_many);
    let error = result.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Misconfigured);
    let text = error.to_string();
    assert!(text.contains("has 1001 messages"), "{text}");
    assert!(text.contains("use Inbox::process_batch"), "{text}");
    transaction.rollback().await.unwrap();

    let results = inbox.process_batch(
        &database.pool,
        &too_many,
        async |_, _| Ok::<_, BoxError>(()),
    );
    let outcomes: Vec<_> = results.await.into_iter().map(Result::unwrap).collect();
    assert_eq!(outcomes, [new; Inbox::MAX_BATCH + 1]);
}

#[tokio::test]
async fn an_sql_error_that_a_handler_ignores_is_not_taken_for_a_commit() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let message = message("order-1");
    let result = inbox.process(&database.pool, &message, async |mut transaction| {
        let _ = sqlx::query("select 1 / 0").execute(&mut *transaction).await;
        Ok::<_, BoxError>(())
    });
    assert_eq!(result.await.unwrap_err().kind(), ErrorKind::RolledBack);
    for ending in ["commit", "rollback"] {
        let result = inbox.process(&database.pool, &message, async |mut transaction| {
            sqlx::raw_sql(ending).execute(&mut *transaction).await
        });
        assert_eq!(
            result.await.unwrap_err().kind(),
            ErrorKind::RolledBack,
            "{ending}"
        );
        database
            .execute("delete from inbox where topic = 'orders'")
            .await;
    }
    let mut transaction = database.pool.begin().await.unwrap();
    assert_eq!(
        inbox.claim(&mut transaction, &message).await.unwrap(),
        Claim::New
    );
    let _ = sqlx::query("select 1 / 0").execute(&mut *transaction).await;
    assert_eq!(
        commit(transaction).await.unwrap_err().kind(),
        ErrorKind::RolledBack
    );
    assert_eq!(
        process(&inbox, &database.pool, &message).await.unwrap(),
        Outcome::Processed(())
    );
}

#[tokio::test]
async fn a_transaction_that_its_handler_keeps_is_rolled_back() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let message = message("order-1");
    let kept = std::sync::Mutex::new(None);
    let result = inbox.process(&database.pool, &message, async |transaction| {
        *kept.lock().unwrap() = Some(transaction);
        Ok::<_, BoxError>(())
    });
    assert_eq!(result.await.unwrap_err().kind(), ErrorKind::RolledBack);
    drop(kept);
    assert_eq!(
        process(&inbox, &database.pool, &message).await.unwrap(),
        Outcome::Processed(())
    );
}

#[tokio::test]
async fn a_panic_of_the_handler_reaches_the_caller_and_its_work_is_rolled_back() {
    let database = database().await;
    let (inbox, pool) = (create_tables(&database).await, pool(&database, 1).await);
    let message = message("order-1");
    let panicking = inbox.process(
        &pool,
        &message,
        async |transaction| -> Result<(), BoxError> {
            work(transaction, &message.id).await?;
            panic!("out of stock")
        },
    );
    assert!(AssertUnwindSafe(panicking).catch_unwind().await.is_err());

    let retry = process(&inbox, &pool, &message).await;
    assert_eq!(retry.unwrap(), Outcome::Processed(()));
    assert_eq!(database.value::<i64>("select count(*) from work").await, 1);
}

#[tokio::test]
async fn transactions_that_collide_run_again() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    database
        .execute("create table stock (item int); insert into stock values (1), (2)")
        .await;
    let runs = AtomicU32::new(0);
    let both_began = tokio::sync::Barrier::new(2);
    let one_has_ended = CancellationToken::new();
    let move_stock = async |name, items: [i32; 2]| {
        let message = message(name);
        let outcome = inbox.process(&database.pool, &message, async |mut transaction| {
            // A quick retry could overtake the other transaction, and collide with it again.
            if runs.load(Ordering::Relaxed) >= 2 {
                one_has_ended.cancelled().await;
            }
            for (nth, item) in items.into_iter().enumerate() {
                let update = sqlx::query("update stock set item = item where item = $1").bind(item);
                update.execute(&mut *transaction).await?;
                if nth == 0 && runs.fetch_add(1, Ordering::Relaxed) < 2 {
                    both_began.wait().await;
                }
            }
            Ok::<_, BoxError>(())
        });
        let outcome = outcome.await.unwrap();
        one_has_ended.cancel();
        outcome
    };
    let outcomes = tokio::join!(move_stock("a", [1, 2]), move_stock("b", [2, 1]));
    assert_eq!(outcomes, (Outcome::Processed(()), Outcome::Processed(())));
    assert_eq!(runs.into_inner(), 3);
}

#[tokio::test]
async fn a_lost_answer_to_commit_is_an_unknown_outcome_that_the_next_delivery_settles() {
    let server = Server::start(&[]);
    let direct = server.database().await;
    let inbox = create_tables(&direct).await;
    let proxy = Proxy::start(server.port).await;
    let cut = Database::on_port(proxy.port, direct.name());
    let message = message("order-1");
    let processing = inbox.process(&cut.pool, &message, async |transaction| {
        work(transaction, &message.id).await?;
        proxy.mute();
        Ok::<_, BoxError>(())
    });
    let committed = async {
        direct.wait_for("select from work").await;
        proxy.cut();
    };
    let (result, ()) = tokio::join!(processing, committed);
    assert_eq!(result.unwrap_err().kind(), ErrorKind::CommitUnknown);
    proxy.restore();
    assert_eq!(
        process(&inbox, &cut.pool, &message).await.unwrap(),
        Outcome::Duplicate
    );
}

async fn drop_after(mut polls: u32, call: impl Future) {
    let mut call = std::pin::pin!(call);
    let limited = std::future::poll_fn(|context| {
        polls -= 1;
        match call.as_mut().poll(context) {
            Poll::Pending if polls > 0 => Poll::Pending,
            _ => Poll::Ready(()),
        }
    });
    limited.await;
}

#[tokio::test]
async fn calls_that_are_dropped_leave_no_open_transaction_in_the_pool() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let pool = pool(&database, 1).await;
    for round in 0..200 {
        let (message, polls) = (message(&round.to_string()), round % 20 + 1);
        drop_after(polls, process(&inbox, &pool, &message)).await;
        // A simple query, because only that has one timestamp if it is a transaction of its own.
        let query = sqlx::raw_sql("select transaction_timestamp() <> statement_timestamp()");
        let in_transaction: bool = query.fetch_one(&pool).await.unwrap().get(0);
        assert!(!in_transaction, "after {polls} polls");
    }
    let unequal = "select count(*) from inbox full join work using (message_id)
        where inbox.topic is null or work.message_id is null and inbox.topic = 'orders'";
    assert_eq!(database.value::<i64>(unequal).await, 0);
}

/// A caller of `claim` begins its own transaction, which sqlx 0.9.0 could leave open.
#[tokio::test]
async fn a_cancelled_begin_loses_no_later_write_of_the_application() {
    let database = database().await;
    database.execute("create table writes ()").await;
    let pool = pool(&database, 1).await;
    for round in 0..50 {
        drop_after(round % 10 + 1, pool.begin()).await;
        let write = sqlx::query("insert into writes default values");
        write.execute(&pool).await.unwrap();
    }
    pool.close().await;
    let stored: i64 = database.value("select count(*) from writes").await;
    assert_eq!(stored, 50);
}
