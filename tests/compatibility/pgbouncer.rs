//! The service and the library behind pgbouncer.

use std::time::Duration;

use inboxd::consumer::{
    BoxError, HandlerTransaction, Inbox, Message, MessageId, Outcome,
    broker::{Consumer, Delivery, IdSource, MemorySource},
};
use sqlx::postgres::PgPoolOptions;

use crate::support::{
    Database, Output, PATIENCE, Pgbouncer,
    broker::{assert_worked_once_in_order, never_pauses, numbered, prepared},
    database, inboxd,
    scenario::{FIRST_PARTITION, Scenario},
};

fn url(pooler: &Pgbouncer) -> String {
    format!("postgres://app@127.0.0.1:{}/postgres", pooler.port)
}

async fn run_through(scenario: &Scenario, pooler: &Pgbouncer) -> Output {
    let run = scenario.inboxd(&["run"]).env("DATABASE_URL", url(pooler));
    run.run().await
}

#[tokio::test]
async fn a_pooler_works_in_session_mode_and_is_refused_in_transaction_mode() {
    let scenario = Scenario::first_partition_due().await;
    let pooler = Pgbouncer::start(scenario.server.port, "transaction").await;
    run_through(&scenario, &pooler)
        .await
        .fails(1, "transaction mode");
    let path = Database::at(&url(&pooler))
        .psql("show search_path")
        .await
        .unwrap();
    assert!(path.contains("public"), "no setting stays behind: {path}");

    let pooler = Pgbouncer::start(scenario.server.port, "session").await;
    run_through(&scenario, &pooler).await.success();
    assert!(!scenario.exists(FIRST_PARTITION).await);
}

/// Eight clients share two sessions, so statements that one of them prepared would meet the
/// other's.
#[tokio::test]
async fn an_inbox_without_prepared_statements_works_through_pgbouncer_in_transaction_mode() {
    let database = database().await;
    inboxd(&database, &["init"]).run().await.success();
    database
        .execute("create table work (message_id uuid)")
        .await;
    let inbox = Inbox::new("inbox").unwrap().without_prepared_statements();
    let pgbouncer = Pgbouncer::start(database.options.get_port(), "transaction").await;
    let options = database
        .options
        .port(pgbouncer.port)
        .extra_float_digits(None);
    let pool = PgPoolOptions::new()
        .max_connections(8)
        .connect_lazy_with(options);
    let messages: Vec<_> = (0..200)
        .map(|number| Message::new(MessageId::new(number.to_string()).unwrap(), "orders"))
        .collect();
    let process = messages.iter().map(async |message| {
        let handler = async |mut transaction: HandlerTransaction| {
            let insert = sqlx::query("insert into work values ($1)")
                .bind(message.id.uuid())
                .persistent(false);
            insert.execute(&mut *transaction).await?;
            let show = sqlx::query_scalar("show statement_timeout").persistent(false);
            let limit: String = show.fetch_one(&mut *transaction).await?;
            assert_eq!(limit, "61s");
            Ok::<_, BoxError>(())
        };
        inbox.process(&pool, message, handler).await.unwrap()
    });
    let outcomes = futures_util::future::join_all(process).await;
    assert!(
        outcomes
            .iter()
            .all(|outcome| *outcome == Outcome::Processed(()))
    );
}

/// The handlers occupy both of the pooler's sessions while the consumer tests the server.
#[tokio::test]
async fn slow_handlers_behind_pgbouncer_cause_no_pause_and_leave_no_setting_behind() {
    let database = prepared().await;
    let pgbouncer = Pgbouncer::start(database.options.get_port(), "transaction").await;
    let options = database.options.clone().port(pgbouncer.port);
    let pool = PgPoolOptions::new()
        .max_connections(2)
        .connect_lazy_with(options.extra_float_digits(None));
    let inbox = Inbox::new("inbox").unwrap().without_prepared_statements();
    let consumer = Consumer::new("billing", inbox, pool.clone(), IdSource::header("event-id"))
        .with_concurrency(2)
        .with_attempts(1);
    let show = || {
        sqlx::query_scalar::<_, String>("show idle_in_transaction_session_timeout")
            .persistent(false)
    };
    let handler = async |mut transaction: HandlerTransaction, delivery: Delivery| {
        assert_eq!(show().fetch_one(&mut *transaction).await?, "75s");
        tokio::time::sleep(Duration::from_secs(18)).await;
        sqlx::query("insert into work (id) values ($1)")
            .bind(delivery.id.as_str())
            .persistent(false)
            .execute(&mut *transaction)
            .await?;
        anyhow::Ok(())
    };

    let (health, source) = (consumer.health(), MemorySource::new(numbered(0..2, 1)));
    let watch = never_pauses(&health, PATIENCE);
    consumer.run(source, watch, handler).await.unwrap();

    assert_worked_once_in_order(&database, 2).await;
    let mut transaction = pool.begin().await.unwrap();
    assert_eq!(show().fetch_one(&mut *transaction).await.unwrap(), "0");
}
