//! Writes each message of the RabbitMQ queue `orders` to the table `orders` once. The id is the
//! property `message-id`.
//!
//! ```sh
//! DATABASE_URL=postgres://… cargo run --example rabbitmq --features rabbitmq
//! ```

use inboxd::consumer::{
    BoxError, Inbox,
    broker::{Consumer, IdSource, RabbitSource},
};
use sqlx::PgPool;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let source = RabbitSource::new(
        "amqp://guest:guest@localhost:5672/%2f",
        "orders",
        "orders.dead",
    );
    let consumer = Consumer::new(Inbox::new("inbox")?, pool, IdSource::property());
    let shutdown = async { drop(tokio::signal::ctrl_c().await) };
    let run = consumer.run(source, shutdown, async |mut transaction, delivery| {
        let query = sqlx::query("insert into orders (body) values ($1)").bind(&delivery.payload);
        query.execute(&mut *transaction).await?;
        Ok(())
    });
    run.await;
    Ok(())
}
