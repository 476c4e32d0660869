//! A NATS consumer that writes each message of the JetStream stream `orders` to the table `orders`
//! exactly once.
//!
//! Messages with the same subject are processed in order. The message id is taken from the header
//! `Nats-Msg-Id`.
//!
//! Before you run this example, create the pull consumer `billing` without the setting
//! `max_deliver`. Also create a stream for the subject `dead.orders`, which receives the messages
//! that cannot be processed.
//!
//! ```sh
//! export DATABASE_URL=postgres://… NATS_URL=localhost:4222
//! inboxd init
//! psql "$DATABASE_URL" -c 'create table orders (customer text, cents bigint)'
//! cargo run --example nats --features nats
//! ```

use std::{env, time::Duration};

use anyhow::Context;
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, IdSource, NatsSource, async_nats},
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

    // With TLS, the client panics if your dependencies enable two providers and none is installed.
    #[allow(deprecated)]
    let _ = async_nats::rustls::crypto::ring::default_provider().install_default();

    let client = async_nats::connect(env::var("NATS_URL").context("NATS_URL")?).await?;
    let context = async_nats::jetstream::new(client);
    let source = NatsSource::new(context, "orders", "billing", "dead.orders");
    Consumer::new("billing", Inbox::new("inbox")?, pool, IdSource::property())
        .ordered_by(|delivery| Some(delivery.topic.clone()))
        .run(source, shutdown, handle)
        .await?;
    Ok(())
}
