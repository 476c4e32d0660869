//! A busy consumer shares its connections with the other users of a pool or a pooler.

use sqlx::Executor;

use super::{rules::consume, *};

#[tokio::test]
async fn a_connection_is_returned_after_each_slow_message_even_if_others_are_idle() {
    let database = prepared().await;
    let pool = PgPoolOptions::new()
        .min_connections(4)
        .after_release(|connection, _| {
            Box::pin(async { connection.execute("reset all").await.map(|_| true) })
        })
        .connect_with(database.options.clone())
        .await
        .unwrap();

    let handler = async |mut transaction: HandlerTransaction, _| {
        let name = sqlx::query_scalar("show application_name");
        let name: String = name.fetch_one(&mut *transaction).await?;
        if name == "used" {
            return Err(Failure::reject("the connection was kept").into());
        }
        let work = "set application_name = used; select pg_sleep(0.15)";
        transaction.execute(work).await?;
        Ok(())
    };
    let consumer = consumer(&pool).with_concurrency(1);
    let dead = consume(consumer, numbered(0..4, 1), handler).await;
    assert!(dead.is_empty(), "{dead:?}");
}
