//! The time limit of `Inbox::process`, in the client and on the server.

use std::future::pending;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::*;
use crate::support::{Loss, PATIENCE, ServerSide, eventually};

const LIMIT: Duration = Duration::from_secs(2);

const NO_OPEN_TRANSACTION: &str = "select from pg_stat_activity where datname = current_database()
    having every(state !~ 'in transaction')";

async fn through_proxy(database: &Database) -> (PgPool, Proxy) {
    let proxy = Proxy::start(database.options.get_port()).await;
    let pool = PgPoolOptions::new()
        .acquire_timeout(Duration::from_secs(5))
        .connect_lazy_with(database.options.clone().port(proxy.port));
    (pool, proxy)
}

#[tokio::test]
async fn a_handler_that_hangs_is_cancelled_and_its_work_is_rolled_back() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let message = message("order-1");
    let limited = inbox.clone().with_timeout(LIMIT);
    let hanging = limited.process(&database.pool, &message, async |mut transaction| {
        work(&mut *transaction, &message.id).await?;
        pending::<Result<(), BoxError>>().await
    });

    let error = timeout(PATIENCE, hanging).await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
    assert!(error.to_string().contains("2s"), "{error}");
    let retry = process(&inbox, &database.pool, &message).await;
    assert_eq!(retry.unwrap(), Outcome::Processed(()));
    assert_eq!(database.value::<i64>("select count(*) from work").await, 1);
}

#[tokio::test]
async fn the_wait_for_a_connection_does_not_count_towards_the_limit() {
    let database = database().await;
    let inbox = create_tables(&database).await.with_timeout(LIMIT);
    let (pool, message) = (pool(&database, 1).await, message("order-1"));
    let occupied = pool.acquire().await.unwrap();
    let release = async {
        sleep(LIMIT).await;
        drop(occupied);
    };

    let (result, ()) = tokio::join!(process(&inbox, &pool, &message), release);
    assert_eq!(result.unwrap(), Outcome::Processed(()));
}

/// The setting that the handler of a new message has.
async fn statement_timeout(inbox: &Inbox, pool: &PgPool, id: &str) -> String {
    let message = message(id);
    let outcome = inbox.process(pool, &message, async |mut transaction| {
        let show = sqlx::query_scalar("show statement_timeout");
        show.fetch_one(&mut *transaction).await
    });
    match outcome.await.unwrap() {
        Outcome::Processed(setting) => setting,
        Outcome::Duplicate => panic!("{id} is a duplicate"),
    }
}

#[tokio::test]
async fn one_inbox_keeps_the_lower_limit_of_each_of_its_pools() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let pools = [("0", "61s"), ("7s", "7s")].map(|(of_server, expected)| {
        let options = database
            .options
            .clone()
            .options([("statement_timeout", of_server)]);
        (PgPool::connect_lazy_with(options), expected)
    });

    for (id, (pool, expected)) in pools.iter().cycle().take(4).enumerate() {
        assert_eq!(
            statement_timeout(&inbox, pool, &id.to_string()).await,
            *expected
        );
    }
}

#[tokio::test]
async fn the_limit_is_set_again_a_minute_after_a_lower_one_of_the_server_has_gone() {
    let database = database().await;
    let (inbox, pool) = (create_tables(&database).await, pool(&database, 1).await);
    for (of_server, expected) in [("7s", "7s"), ("0", "61s")] {
        let set = sqlx::query("select set_config('statement_timeout', $1, false)");
        set.bind(of_server).execute(&pool).await.unwrap();
        assert_eq!(statement_timeout(&inbox, &pool, of_server).await, expected);

        // The connection must be back in the pool, because its return has a time limit too.
        eventually("an idle connection", async || {
            (pool.num_idle() == 1).then_some(())
        })
        .await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(60)).await;
        tokio::time::resume();
    }
}

#[tokio::test]
async fn a_lock_wait_ends_before_the_limit_so_that_the_message_is_not_blamed() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let inbox = inbox.with_lock_timeout(PATIENCE).with_timeout(LIMIT);
    let message = message("order-1");
    let mut owner = database.pool.begin().await.unwrap();
    assert_eq!(inbox.claim(&mut owner, &message).await.unwrap(), Claim::New);

    let waiting = timeout(PATIENCE / 2, process(&inbox, &database.pool, &message));
    let error = waiting.await.unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Locked, "{error}");
}

#[tokio::test]
#[ignore = "slow"]
async fn both_sides_end_a_transaction_wherever_its_connection_goes_silent() {
    let database = database().await;
    let inbox = create_tables(&database).await;
    let limited = inbox.clone().with_timeout(LIMIT);
    let cases = [
        (Loss::AnswerTo("begin"), Some(ErrorKind::Unavailable)),
        // Only the claim sends the topic.
        (Loss::AnswerTo("orders"), Some(ErrorKind::Unavailable)),
        (Loss::Request("into work"), Some(ErrorKind::Unavailable)),
        (Loss::Request("and chain"), Some(ErrorKind::CommitUnknown)),
        (Loss::AnswerTo("and chain"), Some(ErrorKind::CommitUnknown)),
        // The return to the pool ends the empty transaction that the commit has begun.
        (Loss::Request("ROLLBACK"), None),
    ];

    let runs = cases.iter().enumerate().map(async |(id, (loss, kind))| {
        let (pool, proxy) = through_proxy(&database).await;
        proxy.silence_at(*loss, ServerSide::Open);
        let message = message(&id.to_string());
        let result = timeout(PATIENCE, process(&limited, &pool, &message)).await;
        let found = result.unwrap().err().map(|error| error.kind());
        assert_eq!(found, *kind, "{loss:?}");
        // The proxy keeps the server's side open for as long as it exists.
        (message, proxy)
    });
    let abandoned = join_all(runs).await;

    database.wait_for(NO_OPEN_TRANSACTION).await;
    for (message, proxy) in &abandoned {
        assert!(!proxy.is_silence_pending());
        let _ = process(&inbox, &database.pool, message).await.unwrap();
    }
    let rows: i64 = database.value("select count(*) from work").await;
    assert_eq!(rows, cases.len() as i64);
}

#[tokio::test]
#[ignore = "slow"]
async fn the_server_ends_the_empty_transactions_that_follow_a_commit_and_a_rollback() {
    let database = database().await;
    let (pool, after_commit) = through_proxy(&database).await;
    after_commit.silence_at(Loss::Request("ROLLBACK"), ServerSide::Open);
    commit(pool.begin().await.unwrap()).await.unwrap();

    let (pool, after_rollback) = through_proxy(&database).await;
    after_rollback.silence_at(Loss::Request("ROLLBACK"), ServerSide::Open);
    let failing = HandlerTransaction::run(&pool, async |_| Err::<(), _>("out of stock"));
    failing.await.unwrap_err();

    for proxy in [&after_commit, &after_rollback] {
        let is_silent = async || (!proxy.is_silence_pending()).then_some(());
        eventually("a lost rollback", is_silent).await;
    }
    database.wait_for(NO_OPEN_TRANSACTION).await;
}
