//! A RabbitMQ consumer that writes each message of the queue `orders` to the table `orders` exactly
//! once.
//!
//! Messages with the same value in the header `customer` are processed in order. The message id is
//! taken from the property `message-id`.
//!
//! ```sh
//! export DATABASE_URL=postgres://… AMQP_URL=amqp://guest:guest@localhost:5672/%2f
//! inboxd init
//! psql "$DATABASE_URL" -c 'create table orders (customer text, cents bigint)'
//! cargo run --example rabbitmq --features rabbitmq
//! ```

use std::{env, time::Duration};

use anyhow::Context;
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, RabbitSource, lapin},
};
use lapin::{
    options::QueueDeclareOptions,
    types::{AMQPValue, FieldTable},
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

/// Declares two quorum queues of RabbitMQ 4. By default such a queue drops a message after 20
/// returns, and every restart returns the messages that wait.
async fn declare_queues(url: &str) -> anyhow::Result<()> {
    let mut dead_letters = FieldTable::default();
    dead_letters.insert(
        "x-queue-type".into(),
        AMQPValue::LongString("quorum".into()),
    );
    dead_letters.insert("x-delivery-limit".into(), AMQPValue::LongInt(-1));

    // Only one process consumes at a time, so the order holds during a deployment too.
    let mut orders = dead_letters.clone();
    orders.insert("x-single-active-consumer".into(), AMQPValue::Boolean(true));

    let connection = lapin::Connection::connect(url, Default::default()).await?;
    let channel = connection.create_channel().await?;
    for (queue, arguments) in [("orders.dead", dead_letters), ("orders", orders)] {
        let options = QueueDeclareOptions::durable();
        channel
            .queue_declare(queue.into(), options, arguments)
            .await?;
    }
    Ok(connection.close(200, "".into()).await?)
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
    declare_queues(&url).await?;
    let source = RabbitSource::new(url, "orders", "orders.dead").without_delivery_limit();
    Consumer::new("billing", Inbox::new("inbox")?, pool, IdSource::property())
        .ordered_by(|delivery| delivery.header("customer").map(String::from))
        .run(source, shutdown, handle)
        .await?;
    Ok(())
}
