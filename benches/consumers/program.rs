//! The library's side of `benches/beside_go.py`. It does the work of `examples/kafka.rs`, and runs
//! until it is killed. `main.go` is the same consumer in Go.
//!
//! It reads `DATABASE_URL`, `KAFKA_BROKERS`, `TOPIC`, `GROUP` and `BATCH_SIZE`.

use std::{env, future::pending, time::Duration};

use anyhow::{Context, Result};
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, KafkaSource},
};
use serde::Deserialize;
use sqlx::PgPool;

#[derive(Deserialize)]
struct Order {
    customer: String,
    cents: i64,
}

fn parse(delivery: &Delivery) -> Result<Order, Failure> {
    serde_json::from_slice(&delivery.payload).map_err(Failure::reject)
}

async fn store_order(mut transaction: HandlerTransaction, delivery: Delivery) -> Result<()> {
    let order = parse(&delivery)?;
    sqlx::query("insert into orders (customer, cents) values ($1, $2)")
        .bind(order.customer)
        .bind(order.cents)
        .execute(&mut *transaction)
        .await?;
    Ok(())
}

async fn store_orders(mut transaction: HandlerTransaction, batch: Vec<Delivery>) -> Result<()> {
    let mut customers = Vec::new();
    let mut cents = Vec::new();
    for delivery in &batch {
        let order = parse(delivery)?;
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

fn variable(name: &'static str) -> Result<String> {
    env::var(name).context(name)
}

#[tokio::main]
async fn main() -> Result<()> {
    let pool = PgPool::connect_lazy(&variable("DATABASE_URL")?)?;
    let settings = [
        ("bootstrap.servers", variable("KAFKA_BROKERS")?),
        ("group.id", variable("GROUP")?),
    ];
    let source = KafkaSource::new(settings, [variable("TOPIC")?], "orders.dead");
    let id_source = IdSource::header("event-id");
    let consumer = Consumer::new("billing", Inbox::new("inbox")?, pool, id_source);

    let never = pending::<()>();
    match variable("BATCH_SIZE")?.parse()? {
        1 => consumer.run(source, never, store_order).await?,
        size => {
            consumer
                .with_batches(size, Duration::from_millis(10))
                .run_batches(source, never, store_orders)
                .await?;
        }
    }
    Ok(())
}
