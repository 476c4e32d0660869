//! Consumers for RabbitMQ, Kafka and NATS JetStream. You write the handler, and choose a source:
//! `RabbitSource`, `KafkaSource` or `NatsSource` with the broker's [feature](crate#features), or
//! [`MemorySource`] in tests.
//!
//! ```no_run
//! use std::{collections::HashMap, sync::Arc};
//! use inboxd::consumer::{Failure, Inbox, broker::{Consumer, Delivery, IdSource, Source}};
//! use sqlx::{PgConnection, PgPool};
//!
//! struct Shop {
//!     prices: HashMap<String, i64>,
//! }
//!
//! impl Shop {
//!     // The table is `orders (id text primary key, cents bigint)`. A test can call this with a
//!     // transaction of its own, and a `Delivery::new` whose `id` it has set.
//!     async fn order(&self, database: &mut PgConnection, order: &Delivery) -> anyhow::Result<()> {
//!         let item: String = serde_json::from_slice(&order.payload).map_err(Failure::reject)?;
//!         let cents = self.prices.get(&item).ok_or_else(|| Failure::reject("unknown item"))?;
//!         let insert = sqlx::query("insert into orders (id, cents) values ($1, $2)");
//!         insert.bind(&order.id).bind(cents).execute(database).await?;
//!         Ok(())
//!     }
//! }
//!
//! async fn consume(shop: Arc<Shop>, pool: PgPool, source: impl Source) -> anyhow::Result<()> {
//!     Consumer::new("shop", Inbox::new("inbox")?, pool, IdSource::header("event-id"))
//!         .run(source, tokio::signal::ctrl_c(), async move |mut transaction, delivery| {
//!             shop.order(&mut transaction, &delivery).await
//!         })
//!         .await?;
//!     Ok(())
//! }
//! ```
//!
//! In production, stop on SIGTERM too, as the programs in `examples/` do.
//!
//! # What becomes of a message
//!
//! | if | the message |
//! | --- | --- |
//! | its work is committed, or it is a duplicate | is acknowledged |
//! | the handler returns [`Failure::reject`], or there is no valid id | is dead-lettered at once |
//! | the handler returns [`Failure::retry_after`] | waits that long, as often as necessary |
//! | the handler fails, panics or takes too long | has [8 attempts](Consumer::with_attempts) |
//! | it is blocked while others pass | waits for [10 minutes](Consumer::with_patience) |
//! | there is an outage | waits until the outage is over, and [`Health`] reports it |
//!
//! An outage is an unreachable, full or read-only database, a lock or statement timeout, or a
//! missing table, partition, column or privilege. Neither outages nor deadlocks use up attempts.
//! Keep sqlx's error as the source of yours, as `?` does, or outages cannot be recognised.
//!
//! A message that waits for a retry stays in memory, and holds no database connection. Later
//! messages with the same [key](Consumer::ordered_by) wait behind it, and all others continue.
//!
//! # Dead letters
//!
//! A dead letter is a copy of the message with the further headers `inboxd-reason`, `inboxd-id`,
//! `inboxd-topic`, `inboxd-position` and `inboxd-timestamp`. The message is acknowledged after the
//! broker has confirmed the copy.
//!
//! To replay a dead letter, publish it again with all its headers. The consumer restores the
//! original [`Delivery`] from them, so the message is processed at most once. Any producer can
//! forge these headers, so do not base authorisation on [`Delivery::topic`]. A forged id or
//! position makes the consumer skip the real message as a duplicate.
//!
//! [`Failure::reject`]: super::Failure::reject
//! [`Failure::retry_after`]: super::Failure::retry_after

mod admission;
mod check;
mod consumer;
mod dead_letter;
mod delivery;
mod dispatcher;
mod health;
mod id_source;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
#[cfg(feature = "nats")]
mod nats;
mod panics;
mod progress;
mod queue;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod receiver;
mod retry;
mod settings;
mod source;
mod span;
mod timeouts;
mod worker;

#[cfg(feature = "nats")]
pub use async_nats;
pub use consumer::Consumer;
pub use dead_letter::REASON_HEADER;
pub use delivery::Delivery;
pub use health::{Health, Status};
pub use id_source::IdSource;
#[cfg(feature = "kafka")]
pub use kafka::KafkaSource;
#[cfg(feature = "rabbitmq")]
pub use lapin;
pub use memory::MemorySource;
#[cfg(feature = "nats")]
pub use nats::NatsSource;
#[cfg(feature = "rabbitmq")]
pub use rabbitmq::RabbitSource;
#[cfg(feature = "kafka")]
pub use rdkafka;
pub use source::{Demand, Receipt, Source, SourceError};
