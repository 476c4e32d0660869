//! A Kafka consumer for the tests that need a process: to kill it, or to see how it ends. It prints
//! each change of its status, and rejects the payload "malformed".
//!
//! Arguments: the topic, the dead-letter topic, and librdkafka's settings as `NAME=VALUE`.

use std::{env, time::Duration};

use anyhow::Context;
use inboxd::consumer::{
    Failure, HandlerTransaction, Inbox,
    broker::{Consumer, Delivery, Health, IdSource, KafkaSource, Status},
};
use sqlx::PgPool;
use tokio::signal::unix::{SignalKind, signal};

async fn handle(mut transaction: HandlerTransaction, delivery: Delivery) -> anyhow::Result<()> {
    if delivery.payload == b"malformed" {
        return Err(Failure::reject("malformed").into());
    }
    sqlx::query("insert into work (id, key) values ($1, $2)")
        .bind(delivery.id.as_str())
        .bind(delivery.key)
        .execute(&mut *transaction)
        .await?;
    Ok(())
}

async fn print_changes(health: Health) {
    let mut printed = String::new();
    while health.status() != Status::Stopped {
        let holds_records = health.waiting().messages > 0;
        let report = format!(
            "status: {:?}, holds records: {holds_records}",
            health.status()
        );
        if report != printed {
            println!("{report}");
            printed = report;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let mut terminate = signal(SignalKind::terminate())?;
    let arguments: Vec<String> = env::args().skip(1).collect();
    let ([topic, dead_letters], settings) = arguments.split_first_chunk().context("topics")?;
    let settings = settings.iter().filter_map(|pair| pair.split_once('='));
    let source = KafkaSource::new(settings, [topic], dead_letters);

    let pool = PgPool::connect_lazy(&env::var("DATABASE_URL")?)?;
    let ids = IdSource::header("event-id");
    let consumer = Consumer::new("billing", Inbox::new("inbox")?, pool, ids)
        .with_batches(20, Duration::from_millis(10));
    tokio::spawn(print_changes(consumer.health()));
    Ok(consumer.run(source, terminate.recv(), handle).await?)
}
