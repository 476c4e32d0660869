//! The consumer that `backlog.rs` measures. It has the settings and the work of `examples/kafka.rs`
//! for any broker, and stops after `MESSAGES` messages.
//!
//! It prints its peak memory in MiB after a quarter of them and after all, and then its rate.

use std::{
    env, fs,
    future::pending,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail};
use inboxd::consumer::{HandlerTransaction, Inbox, broker::*};

/// A source that ends after a number of messages, and prints the measurements.
struct Measured<S> {
    source: S,
    messages: usize,
    received: usize,
    first_at: Instant,
}

impl<S: Source> Source for Measured<S> {
    const SYSTEM: &'static str = S::SYSTEM;
    type Receipt = S::Receipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        self.source.connect(demand).await
    }

    async fn next(&mut self) -> Result<Option<Received<S::Receipt>>, SourceError> {
        if self.received == self.messages {
            let rate = self.messages as f64 / self.first_at.elapsed().as_secs_f64();
            println!("{}\n{rate}", peak_memory_mib()?);
            return Ok(None);
        }

        let next = self.source.next().await?;
        self.received += 1;
        if self.received == 1 {
            self.first_at = Instant::now();
        } else if self.received == self.messages / 4 {
            println!("{}", peak_memory_mib()?);
        }
        Ok(next)
    }

    async fn close(self) {
        self.source.close().await;
    }
}

fn peak_memory_mib() -> Result<f64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    let kib: f64 = words.nth(1).context("VmHWM")?.parse()?;
    Ok(kib / 1_024.0)
}

async fn handle(mut transaction: HandlerTransaction, batch: Vec<Delivery>) -> Result<()> {
    let mut customers: Vec<String> = Vec::new();
    for delivery in &batch {
        customers.push(serde_json::from_slice(&delivery.payload)?);
    }
    let insert = sqlx::query("insert into work (id) select unnest($1)");
    insert.bind(customers).execute(&mut *transaction).await?;
    Ok(())
}

async fn consume(source: impl Source) -> Result<()> {
    let source = Measured {
        source,
        messages: env::var("MESSAGES")?.parse()?,
        received: 0,
        first_at: Instant::now(),
    };
    let pool = sqlx::PgPool::connect_lazy(&env::var("DATABASE_URL")?)?;
    let inbox = Inbox::new("inbox")?.with_replay_lookup();
    Consumer::new("billing", inbox, pool, IdSource::header("event-id"))
        .with_batches(100, Duration::from_millis(10))
        .run_batches(source, pending::<()>(), handle)
        .await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Vec::from_iter(env::args().skip(1));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["kafka", address, topic, dead] => {
            let group = format!("backlog-{}", std::process::id());
            let settings = [("bootstrap.servers", address), ("group.id", &group)];
            consume(KafkaSource::new(settings, [topic], dead)).await
        }
        ["nats", address, stream, dead] => {
            let context = async_nats::jetstream::new(async_nats::connect(address).await?);
            consume(NatsSource::new(context, stream, "worker", dead)).await
        }
        ["rabbitmq", address, queue, dead] => {
            consume(RabbitSource::new(address, queue, dead)).await
        }
        _ => bail!("usage: backlog BROKER ADDRESS QUEUE DEAD_LETTERS"),
    }
}
