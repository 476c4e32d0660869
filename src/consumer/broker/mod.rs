//! Consumers for RabbitMQ, Kafka and NATS JetStream. You write the handler, and choose a source:
//! `RabbitSource`, `KafkaSource` or `NatsSource` with the broker's [feature](crate#features), or
//! [`MemorySource`] in tests.
//!
//! ```no_run
//! use std::{collections::HashMap, sync::Arc};
//! use inboxd::consumer::{Failure, Inbox, broker::{Consumer, Delivery, IdSource, Source}};
//! use sqlx::{PgConnection, PgPool};
//! use tokio::signal::unix::{SignalKind, signal};
//!
//! struct Shop {
//!     prices: HashMap<String, i64>,
//! }
//!
//! impl Shop {
//!     // The table is `orders (id text primary key, cents bigint)`. A test can call this with a
//!     // transaction of its own, and `Delivery::new(topic, payload).with_id(id)`.
//!     async fn order(&self, database: &mut PgConnection, order: &Delivery) -> anyhow::Result<()> {
//!         let item: String = serde_json::from_slice(&order.payload).map_err(Failure::reject)?;
//!         let cents = self.prices.get(&item).ok_or_else(|| Failure::reject("unknown item"))?;
//!         let insert = sqlx::query("insert into orders (id, cents) values ($1, $2)");
//!         insert.bind(order.id.as_str()).bind(cents).execute(database).await?;
//!         Ok(())
//!     }
//! }
//!
//! async fn consume(shop: Arc<Shop>, pool: PgPool, source: impl Source) -> anyhow::Result<()> {
//!     // Kubernetes, Docker and systemd stop a process with SIGTERM.
//!     let mut terminate = signal(SignalKind::terminate())?;
//!     let shutdown = async move {
//!         tokio::select! {
//!             _ = terminate.recv() => {}
//!             _ = tokio::signal::ctrl_c() => {}
//!         }
//!     };
//!     Consumer::new("shop", Inbox::new("inbox")?, pool, IdSource::header("event-id"))
//!         .run(source, shutdown, async move |mut transaction, delivery| {
//!             shop.order(&mut transaction, &delivery).await
//!         })
//!         .await?;
//!     Ok(())
//! }
//! ```
//!
//! # What becomes of a message
//!
//! | if | the message |
//! | --- | --- |
//! | its work is committed, or it is a duplicate | is acknowledged |
//! | the handler returns [`Failure::reject`] | is dead-lettered at once |
//! | it has no valid id or inbox row | is dead-lettered at once, unless the consumer is paused |
//! | the handler returns [`Failure::retry_after`] | waits that long, as often as necessary |
//! | the handler fails, panics or takes too long | has [8 attempts](Consumer::with_attempts) |
//! | it is blocked while others pass | waits for [10 minutes](Consumer::with_patience) |
//! | there is an outage | waits for the end, and [`Health`] reports it |
//! | 10 different messages in a row have failed | waits while the consumer is paused |
//! | every message fails, but there are fewer than 10 | is dead-lettered after its attempts |
//!
//! An outage is an unreachable, full or read-only database, a lock or statement timeout, or a
//! missing table, partition, column or privilege. Neither outages nor deadlocks use up attempts.
//! Keep sqlx's error as the source of yours, as `?` does, or outages cannot be recognised.
//!
//! A message that waits for a retry stays in memory, and holds no database connection. Later
//! messages with the same [key](Consumer::ordered_by) wait behind it, and all others continue.
//!
//! # If every message fails
//!
//! A broken deployment, or a service that is down, makes good messages fail. To keep them out of
//! the dead-letter queue, the consumer pauses, and [`Health`] reports the last error.
//! [`Consumer::with_pause_threshold`] changes the number 10 in these rules, or turns them off.
//!
//! 1. A message becomes *suspect* if it fails and the handler then commits another message,
//!    unless that commit ends a pause that looks like an outage.
//! 2. The consumer pauses when 10 different messages have failed in a row, and resumes as soon as a
//!    handler commits. Suspect messages count only if a retry has succeeded since the last pause
//!    began.
//! 3. During a pause, each new message is still tried once, but retries run in rounds of about 10,
//!    and no failure uses up an attempt.
//! 4. Each round dead-letters one suspect message that blocks others, even if it has attempts left.
//!    It blocks them if the prefetch is full, or if they have the same ordering key.
//! 5. Outside a pause, at most 10 messages are dead-lettered while no handler commits, and then one
//!    for each [longest backoff](Consumer::with_backoff).
//!
//! A message also counts as failed if it has no valid id, if a function for its key or a column
//! fails, or if the inbox refuses one of its values. A wrong setting does that to every message.
//!
//! A complete outage causes at most 10 dead letters, and as many again after each restart. So do
//! not restart a process because it is paused. A service that flaps, or that degrades before it
//! fails, can cost one more dead letter for each round.
//!
//! **A quiet queue is not protected.** With fewer than 10 messages there is no pause, and they are
//! dead-lettered after their attempts. While a service is down, return [`Failure::retry_after`],
//! which uses up no attempts.
//!
//! The consumer cannot tell a long run of bad messages from an outage. It can stay paused if nearly
//! all messages are bad, if only bad ones are left, or if the broker redelivers a whole prefetch of
//! them after a restart. Nothing is lost. To dead-letter them, return [`Failure::reject`] from the
//! handler or from the function of [a column](Consumer::with_column), or turn the pause off. A
//! message without an id reaches neither function, so check the [`IdSource`] first.
//!
//! # A message that crashes
//!
//! A panic is an ordinary failure. But a message can end the whole process, for example by a stack
//! overflow or by using all memory. A RabbitMQ queue with a delivery limit then dead-letters it. On
//! Kafka, on NATS and in a queue without a limit it returns after every restart, and none is lost.
//!
//! To find it, run with `with_concurrency(1)` and without batches, and log [`Delivery::id`] at the
//! start of the handler. The last id before the crash is the one. To skip it, return
//! [`Failure::reject`] for that id before the handler does anything else.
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
mod delivery_limit;
mod dispatcher;
mod health;
mod id_source;
#[cfg(feature = "kafka")]
mod kafka;
mod lost_connection;
mod memory;
mod names;
#[cfg(feature = "nats")]
mod nats;
mod panics;
mod pause;
mod progress;
mod queue;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod receiver;
mod retry_limits;
mod settings;
#[cfg(test)]
mod simulation;
mod source;
mod span;
mod timeouts;
mod worker;

#[cfg(feature = "nats")]
pub use async_nats;
pub use consumer::Consumer;
pub use dead_letter::{ID_HEADER, REASON_HEADER};
pub use delivery::{Delivery, RawDelivery};
pub use health::{Health, Status, Waiting};
pub use id_source::IdSource;
#[cfg(feature = "kafka")]
pub use kafka::{KafkaReceipt, KafkaSource};
#[cfg(feature = "rabbitmq")]
pub use lapin;
pub use memory::{MemoryReceipt, MemorySource};
#[cfg(feature = "nats")]
pub use nats::{NatsReceipt, NatsSource};
#[cfg(feature = "rabbitmq")]
pub use rabbitmq::{RabbitReceipt, RabbitSource};
#[cfg(feature = "kafka")]
pub use rdkafka;
pub use source::{Demand, Receipt, Received, Source, SourceError};
