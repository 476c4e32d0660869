//! A Kafka consumer that writes each message of two topics to the table `orders` exactly once.
//!
//! Each batch of messages is written with one statement, and messages with the same key are
//! processed in order. The message id is taken from the header `event-id`.
//!
//! ```sh
//! export DATABASE_URL=postgres://… KAFKA_BROKERS=localhost:9092
//! inboxd init
//! psql "$DATABASE_URL" -c 'create table orders (customer text, cents bigint)'
//! cargo run --example kafka --features kafka
//! ```

use std::{env, time::Duration};

use anyhow::Context;
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, KafkaSource},
};
use serde::Deserialize;
use sqlx::postgres::PgPoolOptions;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Deserialize)]
struct Order {
    customer: String,
    cents: i64,
}

async fn handle(mut transaction: HandlerTransaction, batch: Vec<Delivery>) -> anyhow::Result<()> {
    let mut customers = Vec::new();
    let mut cents = Vec::new();
    for delivery in &batch {
        // No retry can fix malformed JSON. The consumer splits the batch until it has found the
        // rejected message, and dead-letters only that one.
        let order: Order = serde_json::from_slice(&delivery.payload).map_err(Failure::reject)?;
        customers.push(order.customer);
        cents.push(order.cents);
    }

    sqlx::query("insert into orders (customer, cents) select * from unnest($1, $2)")
        .bind(customers)
        .bind(cents)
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

    let brokers = env::var("KAFKA_BROKERS").context("KAFKA_BROKERS")?;
    let settings = [("bootstrap.servers", &*brokers), ("group.id", "billing")];
    let source = KafkaSource::new(settings, ["orders.web", "orders.shop"], "orders.dead");
    Consumer::new(
        "billing",
        Inbox::new("inbox")?,
        pool,
        IdSource::header("event-id"),
    )
    .with_batches(100, Duration::from_millis(10))
    .run_batches(source, shutdown, handle)
    .await?;
    Ok(())
}
