//! Message consumers for RabbitMQ, Kafka and NATS JetStream.
//!
//! You write a *handler*, a function that does the work of one message in a database transaction. A
//! [`Consumer`] receives messages, skips duplicates, runs your handler, and acknowledges each
//! message after the commit. It retries failed messages, and *dead-letters* those that keep
//! failing, which means that it moves them to a dead-letter queue. For a higher throughput,
//! [`Consumer::run_batches`] takes a handler for whole batches.
//!
//! The messages come from a [`Source`]. Use `RabbitSource`, `KafkaSource` or `NatsSource`, each of
//! which requires its broker's [Cargo feature](crate#features). In tests, use [`MemorySource`].
//!
//! ```no_run
//! use std::{sync::Arc, time::Duration};
//! use inboxd::consumer::{Failure, Inbox, broker::{Consumer, Delivery, IdSource, Source}};
//! use sqlx::{PgConnection, PgPool};
//! use tokio::signal::unix::{SignalKind, signal};
//! # struct PriceService;
//! # impl PriceService {
//! #     async fn look_up(&self, _: &str) -> std::io::Result<Option<i64>> { Ok(None) }
//! # }
//!
//! struct Shop {
//!     prices: PriceService,
//! }
//!
//! impl Shop {
//!     // The table is `orders (id text primary key, cents bigint)`. A test can call this with a
//!     // transaction of its own, and `Delivery::new(topic, payload).with_id(id)`.
//!     async fn order(&self, database: &mut PgConnection, order: &Delivery) -> anyhow::Result<()> {
//!         // No retry can fix a bad message, so it is dead-lettered at once.
//!         let item: String = serde_json::from_slice(&order.payload).map_err(Failure::reject)?;
//!         // If another service is down, the message waits for as long as necessary.
//!         let wait = |outage| Failure::retry_after(Duration::from_secs(10), outage);
//!         let price = self.prices.look_up(&item).await.map_err(wait)?;
//!         let cents = price.ok_or_else(|| Failure::reject("unknown item"))?;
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
//! # What happens to a message
//!
//! | Situation | What the consumer does with the message |
//! | --- | --- |
//! | The work is committed, or the message is a duplicate. | Acknowledges it. |
//! | The handler returns [`Failure::reject`]. | Dead-letters it immediately. |
//! | The message has no valid id or inbox row. | Dead-letters it immediately, except in a pause. |
//! | The handler returns [`Failure::retry_after`]. | Retries it after that delay, without limit. |
//! | The handler fails, panics or times out. | Dead-letters it after [8 attempts]. |
//! | An apparent outage affects only this message. | Dead-letters it after [10 minutes]. |
//! | The database has an outage. | Keeps it until the outage ends. [`Health`] reports the outage. |
//! | 10 different messages fail in a row. | Keeps it, and [pauses](#if-every-message-fails). |
//! | All messages fail, but there are fewer than 10. | Dead-letters it after its last attempt. |
//!
//! The consumer treats the following errors as a database outage:
//!
//! - The database is unreachable, full or read-only, or a connection has gone silent.
//! - A lock timeout or a statement timeout has expired.
//! - A table, a partition, a column or a privilege is missing.
//!
//! Outages and deadlocks do not count towards a message's limit of attempts. If your handler wraps
//! an error from sqlx, keep that error as the `source` of your own, as `?` does. Otherwise, the
//! consumer cannot recognise an outage.
//!
//! A message that is waiting for a retry stays in memory, but holds no database connection. Later
//! messages with the same [ordering key](Consumer::ordered_by) wait behind it, while all other
//! messages continue to be processed. The *prefetch* is [the limit](Consumer::with_prefetch) on the
//! number of messages that the consumer keeps in memory.
//!
//! # If a dependency is down
//!
//! **Return [`Failure::retry_after`] if a service that your handler needs is unavailable.** It uses
//! up no attempts, so the outage causes no dead letters, however long it lasts. With any other
//! error, the consumer cannot tell the outage from a bad message, and only the pause protects you.
//!
//! # If every message fails
//!
//! The *pause* is a safety net for failures that your handler does not expect, such as a broken
//! deployment. When [10 different messages] have failed in a row, the consumer slows its retries
//! down, and [`Health`] reports the last error. New messages are still tried at once, and the pause
//! ends as soon as a handler commits. The consumer guarantees the following:
//!
//! - The pause never causes a message to be dead-lettered sooner than its normal retries would.
//! - If the handler starts to fail for every message, at most 10 of them become dead letters. A
//!   restart resets that count, so do not restart a process because its consumer is paused.
//! - [`Failure::reject`] takes effect even during a pause.
//!
//! **There is no such limit while some messages succeed.** If a dependency fails intermittently, or
//! only some messages need it, each failing message can be dead-lettered after its last attempt.
//!
//! A long series of bad messages looks like an outage, so it can keep the consumer paused. No
//! message is lost. To dead-letter them, return [`Failure::reject`] from the handler or from the
//! function that you pass to [`Consumer::with_column`], or turn the pause off. Neither function is
//! called for a message without an id, so check the [`IdSource`] first.
//!
//! # A message that crashes
//!
//! The consumer treats a panic in the handler as an ordinary failure. However, a message can also
//! terminate the whole process, for example by overflowing the stack or by exhausting memory. If a
//! RabbitMQ queue has a delivery limit, such a message is eventually dead-lettered. On Kafka, on
//! NATS, and in a RabbitMQ queue without a delivery limit, the message is redelivered after every
//! restart. No message is lost, but the process keeps crashing until you take these steps:
//!
//! 1. **Find the message.** Run the consumer with `with_concurrency(1)` and without batches, and
//!    log [`Delivery::id`] at the start of the handler. The last id before the crash identifies the
//!    message.
//! 2. **Skip the message.** Return [`Failure::reject`] for that id before the handler does anything
//!    else.
//!
//! # Dead letters
//!
//! A *dead letter* is the copy of a message in the dead-letter queue. The consumer acknowledges the
//! original message only after the broker has confirmed the copy. The copy has these additional
//! headers:
//!
//! | Header | Value |
//! | --- | --- |
//! | `inboxd-reason` | The text of the error. See [`REASON_HEADER`]. |
//! | `inboxd-id` | The message id, if there is one. See [`ID_HEADER`]. |
//! | `inboxd-topic` | The original [`Delivery::topic`]. |
//! | `inboxd-position` | The original [`Delivery::position`], if there is one. |
//! | `inboxd-timestamp` | The original [`Delivery::timestamp`] (RFC 3339), if there is one. |
//!
//! To replay a dead letter, publish it again with all its headers. The consumer uses the headers to
//! restore the original [`Delivery`], so the message is processed at most once within the inbox's
//! retention period.
//!
//! The inbox does not record dead letters, so a dead-lettered message runs again if the broker
//! redelivers it. On Kafka, and on NATS with [`Consumer::ordered_by`], that happens even after a
//! clean restart if an earlier message was still waiting. The message then runs after later
//! messages with its ordering key, and is either processed once or dead-lettered again.
//!
//! Any producer can forge these headers, so do not base authorisation on [`Delivery::topic`]. A
//! forged id or position makes the consumer skip the real message as a duplicate.
//!
//! [8 attempts]: Consumer::with_attempts
//! [10 different messages]: Consumer::with_pause_threshold
//! [10 minutes]: Consumer::with_patience
//! [`Failure::reject`]: super::Failure::reject
//! [`Failure::retry_after`]: super::Failure::retry_after

mod checking;
mod consumer;
mod delivery;
mod dispatching;
mod error;
mod health;
#[cfg(feature = "kafka")]
mod kafka;
mod memory;
mod metrics;
#[cfg(feature = "nats")]
mod nats;
mod panics;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
mod receiving;
mod retrying;
mod settings;
mod source;
mod timeouts;

#[cfg(feature = "nats")]
pub use async_nats;
pub use consumer::Consumer;
pub use delivery::{Delivery, RawDelivery};
pub use health::{Health, Status, Waiting};
#[cfg(feature = "kafka")]
pub use kafka::{KafkaReceipt, KafkaSource};
#[cfg(feature = "rabbitmq")]
pub use lapin;
pub use memory::{MemoryReceipt, MemorySource};
#[cfg(feature = "nats")]
pub use nats::{NatsReceipt, NatsSource};
#[cfg(feature = "rabbitmq")]
pub use rabbitmq::{RabbitReceipt, RabbitSource};
pub use receiving::id_source::IdSource;
pub use retrying::dead_letter::{ID_HEADER, REASON_HEADER};
pub use source::{Demand, Receipt, Received, Source, SourceError};
