//! The Rust side of `benches/beside_go.py`. It does the work of `examples/kafka.rs`, and runs until
//! it is killed. `main.go` is the same consumer in Go.
//!
//! It reads `DATABASE_URL`, `INTERFACE`, `BATCH_SIZE` and `CONCURRENCY`. A `Consumer` also reads
//! `KAFKA_BROKERS`, `TOPIC` and `GROUP`. The other interfaces make up `MESSAGES` messages instead.

mod without_broker;

use std::{env, future::pending, time::Duration};

use anyhow::{Context, Result};
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, KafkaSource},
};
use serde::Deserialize;
use sqlx::{PgConnection, PgPool, postgres::PgPoolOptions};

#[derive(Deserialize)]
struct Order {
    customer: String,
    cents: i64,
}

fn parse(payload: &[u8]) -> Result<Order, Failure> {
    serde_json::from_slice(payload).map_err(Failure::reject)
}

async fn store_order(connection: &mut PgConnection, payload: &[u8]) -> Result<()> {
    let order = parse(payload)?;
    sqlx::query("insert into orders (customer, cents) values ($1, $2)")
        .bind(order.customer)
        .bind(order.cents)
        .execute(connection)
        .await?;
    Ok(())
}

async fn store_orders(connection: &mut PgConnection, payloads: &[&[u8]]) -> Result<()> {
    let mut customers = Vec::new();
    let mut cents = Vec::new();
    for payload in payloads {
        let order = parse(payload)?;
        customers.push(order.customer);
        cents.push(order.cents);
    }

    sqlx::query("insert into orders (customer, cents) select * from unnest($1, $2)")
        .bind(customers)
        .bind(cents)
        .execute(connection)
        .await?;
    Ok(())
}

async fn handle(mut transaction: HandlerTransaction, delivery: Delivery) -> Result<()> {
    store_order(&mut transaction, &delivery.payload).await
}

async fn handle_batch(mut transaction: HandlerTransaction, batch: Vec<Delivery>) -> Result<()> {
    let payloads: Vec<&[u8]> = batch.iter().map(|it| it.payload.as_slice()).collect();
    store_orders(&mut transaction, &payloads).await
}

fn variable(name: &'static str) -> Result<String> {
    env::var(name).context(name)
}

fn consumer(pool: PgPool, size: usize, concurrency: usize) -> Result<(Consumer, KafkaSource)> {
    let settings = [
        ("bootstrap.servers", variable("KAFKA_BROKERS")?),
        ("group.id", variable("GROUP")?),
    ];
    let source = KafkaSource::new(settings, [variable("TOPIC")?], "orders.dead");
    let id_source = IdSource::header("event-id");
    let consumer = Consumer::new("billing", Inbox::new("inbox")?, pool, id_source)
        .with_concurrency(concurrency)
        .with_batches(size, Duration::from_millis(10));
    Ok((consumer, source))
}

#[tokio::main]
async fn main() -> Result<()> {
    let size: usize = variable("BATCH_SIZE")?.parse()?;
    let concurrency: usize = variable("CONCURRENCY")?.parse()?;
    let pool = PgPoolOptions::new()
        .max_connections(2 * u32::try_from(concurrency)?)
        .connect_lazy(&variable("DATABASE_URL")?)?;

    let never = pending::<()>();
    match variable("INTERFACE")?.as_str() {
        "run" => {
            let (consumer, source) = consumer(pool, size, concurrency)?;
            consumer.run(source, never, handle).await?;
        }
        "run_batches" => {
            let (consumer, source) = consumer(pool, size, concurrency)?;
            consumer.run_batches(source, never, handle_batch).await?;
        }
        interface => {
            let messages = variable("MESSAGES")?.parse()?;
            without_broker::run(&pool, interface, messages, size, concurrency).await?;
            never.await;
        }
    }
    Ok(())
}
