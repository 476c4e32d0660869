//! Writes each message of the Kafka topic `orders` to the table `orders` once. The id is the header
//! `event-id`.
//!
//! ```sh
//! DATABASE_URL=postgres://… cargo run --example kafka --features kafka
//! ```

use inboxd::consumer::{
    BoxError, Inbox,
    broker::{Consumer, IdSource, KafkaSource},
};
use sqlx::PgPool;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let settings = [
        ("bootstrap.servers", "localhost:9092"),
        ("group.id", "orders"),
    ];
    let source = KafkaSource::new(settings, "orders", "orders.dead")?;
    let consumer = Consumer::new(Inbox::new("inbox")?, pool, IdSource::header("event-id"));
    let shutdown = async { drop(tokio::signal::ctrl_c().await) };
    let run = consumer.run(source, shutdown, async |mut transaction, delivery| {
        let query = sqlx::query("insert into orders (body) values ($1)").bind(&delivery.payload);
        query.execute(&mut *transaction).await?;
        Ok(())
    });
    run.await;
    Ok(())
}
