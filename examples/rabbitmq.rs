//! Writes each message of the RabbitMQ queue `orders` to the table `orders` once. The id is the
//! property `message-id`.
//!
//! ```sh
//! export DATABASE_URL=postgres://… AMQP_URL=amqp://guest:guest@localhost:5672/%2f
//! cargo run --example rabbitmq --features rabbitmq
//! ```

use std::{env, time::Duration};

use anyhow::Context;
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, RabbitSource},
};
use serde::Deserialize;
use sqlx::postgres::PgPoolOptions;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Deserialize)]
struct Order {
    customer: String,
    cents: i64,
}

async fn handle(mut transaction: HandlerTransaction, delivery: Delivery) -> anyhow::Result<()> {
    // No retry can fix malformed JSON, so the message goes to the dead letters at once.
    let order: Order = serde_json::from_slice(&delivery.payload).map_err(Failure::reject)?;
    sqlx::query("insert into orders (customer, cents) values ($1, $2)")
        .bind(order.customer)
        .bind(order.cents)
        .execute(&mut *transaction)
        .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = tokio::signal::ctrl_c() => {}
        }
    };
    let pool = PgPoolOptions::new()
        .acquire_timeout(Duration::from_secs(5))
        .connect_lazy(&env::var("DATABASE_URL").context("DATABASE_URL")?)?;

    let url = env::var("AMQP_URL").context("AMQP_URL")?;
    let source = RabbitSource::new(url, "orders", "orders.dead");
    Consumer::new(Inbox::new("inbox")?, pool, IdSource::property())
        .run(source, shutdown, handle)
        .await?;
    Ok(())
}
