//! Message consumers for RabbitMQ, Kafka and NATS JetStream.
//!
//! You write a *handler*, a function that does the work of one message in a database transaction. A
//! [`Consumer`] receives messages, skips duplicates, runs your handler, and acknowledges each
//! message after the commit. It retries failed messages, and *dead-letters* those that keep
//! failing, which means that it moves them to a dead-letter queue.
//!
//! The messages come from a [`Source`]. Use `RabbitSource`, `KafkaSource` or `NatsSource`, each of
//! which requires its broker's [Cargo feature](crate#features). In tests, use [`MemorySource`].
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
//! - The database is unreachable, full or read-only.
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
//! # If every message fails
//!
//! A broken deployment, or an outage of another service, makes good messages fail. To keep those
//! messages out of the dead-letter queue, the consumer *pauses*, and [`Health`] reports the last
//! error. The consumer uses the following rules to tell bad messages from an outage. With
//! [`Consumer::with_pause_threshold`], you can change their threshold of 10 messages, or turn the
//! pause off.
//!
//! 1. A message becomes *suspect* if it fails and the handler then commits another message, because
//!    that suggests a fault in the failed message itself. A commit makes no message suspect if it
//!    ends a pause that was probably caused by an outage.
//! 2. The consumer pauses when 10 different messages have failed in a row. Suspect messages count
//!    only if a retry has succeeded since the last pause began. The consumer resumes as soon as a
//!    handler commits.
//! 3. During a pause, the consumer still tries each new message once, but it retries failed
//!    messages in *rounds* of about 10 messages. No failure during a pause uses up an attempt.
//! 4. Each round dead-letters one suspect message that blocks other messages, even if it has
//!    attempts left. A message blocks others if the prefetch is full, or if later messages have the
//!    same ordering key.
//! 5. Outside a pause, the consumer dead-letters at most 10 messages while no handler commits.
//!    After that, it dead-letters one message every 10 seconds by default. That interval is the
//!    `longest` delay of [`Consumer::with_backoff`].
//!
//! Failures that occur before the handler is called also count towards a pause, because a wrong
//! setting can cause them for every message. Such a failure occurs if a message has no valid id, if
//! a function that you pass to [`Consumer::ordered_by`] or [`Consumer::with_column`] fails, or if
//! the inbox rejects one of the message's values.
//!
//! If a service that your handler needs is completely unavailable, the consumer dead-letters at
//! most 10 messages. Each restart during that outage can add another 10, so do not restart a
//! process because its consumer is paused. If the service fails intermittently, or degrades before
//! it fails, the consumer can dead-letter one more message in each round.
//!
//! **A queue with little traffic is not protected from dead letters during an outage.** If fewer
//! than 10 messages fail, the consumer does not pause, and dead-letters each message when its
//! attempts are used up. To prevent that, return [`Failure::retry_after`] while the service that
//! your handler needs is down. That failure uses up no attempts.
//!
//! The consumer cannot distinguish a long series of bad messages from an outage. No message is
//! lost, but the consumer can stay paused if nearly all messages are bad, or if only bad messages
//! are left. It can also stay paused if, after a restart, the broker redelivers enough bad messages
//! to fill the prefetch.
//!
//! To dead-letter such messages, return [`Failure::reject`] from the handler or from the function
//! that you pass to [`Consumer::with_column`], or turn the pause off. Neither function is called
//! for a message without an id, so check the [`IdSource`] first.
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
//! Any producer can forge these headers, so do not base authorisation on [`Delivery::topic`]. A
//! forged id or position makes the consumer skip the real message as a duplicate.
//!
//! [8 attempts]: Consumer::with_attempts
//! [10 minutes]: Consumer::with_patience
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
