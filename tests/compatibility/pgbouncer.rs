//! The service and the library behind pgbouncer.

use inboxd::consumer::{BoxError, HandlerTransaction, Inbox, Message, MessageId, Outcome};
use sqlx::postgres::PgPoolOptions;

use crate::support::{
    Database, Output, Pgbouncer, database, inboxd,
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
