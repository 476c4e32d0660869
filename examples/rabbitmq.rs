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

/// A quorum queue drops a message after 20 returns, unless it has a dead-letter exchange.
async fn declare_queues(url: &str) -> anyhow::Result<()> {
    let text = |text: &str| AMQPValue::LongString(text.into());
    let dead_letters = vec![("x-delivery-limit", AMQPValue::LongInt(-1))];
    let orders = vec![
        ("x-dead-letter-exchange", text("")),
        ("x-dead-letter-routing-key", text("orders.dead")),
        ("x-dead-letter-strategy", text("at-least-once")),
        ("x-overflow", text("reject-publish")),
    ];
    let connection = lapin::Connection::connect(url, Default::default()).await?;
    let channel = connection.create_channel().await?;
    for (queue, further) in [("orders.dead", dead_letters), ("orders", orders)] {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), text("quorum"));
        for (name, value) in further {
            arguments.insert(name.into(), value);
        }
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
    let source = RabbitSource::new(url, "orders", "orders.dead");
    Consumer::new("billing", Inbox::new("inbox")?, pool, IdSource::property())
        .run(source, shutdown, handle)
        .await?;
    Ok(())
}
