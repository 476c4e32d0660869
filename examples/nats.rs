//! Writes each message of the JetStream stream `orders` to the table `orders` once. The id is the
//! header `Nats-Msg-Id`.
//!
//! ```sh
//! DATABASE_URL=postgres://… cargo run --example nats --features nats
//! ```

use inboxd::consumer::{
    BoxError, Inbox,
    broker::{Consumer, IdSource, NatsSource},
};
use sqlx::PgPool;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let pool = PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    let context = async_nats::jetstream::new(async_nats::connect("localhost:4222").await?);
    let source = NatsSource::new(context, "orders", "worker", "orders.dead");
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
