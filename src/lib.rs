//! A library for idempotent message consumers on PostgreSQL. Message brokers deliver each message
//! *at least* once. With this library, the database work of each message is committed *exactly*
//! once.
//!
//! A consumer records the id of each message in a table, the *inbox*, in the same transaction as
//! the work that the message causes. If the inbox already contains that id, the message is a
//! duplicate, and the consumer skips the work. The service `inboxd serve` keeps the inbox small: it
//! creates a partition for each day, and drops the expired partitions.
//!
//! **If you use RabbitMQ, Kafka or NATS, start with [`consumer::broker`].** That module receives,
//! retries and acknowledges messages. You write only the *handler*, the function that does the work
//! of one message.
//!
//! # Processing a message
//!
//! Create the inbox with `inboxd init`. You can also use an ordinary table, such as
//! `create table inbox (message_id uuid primary key)`. In both cases, the inbox is for one service
//! only: a second service would skip the messages that the first has processed.
//!
//! ```no_run
//! use inboxd::consumer::{Disposition, Inbox, Message, MessageId};
//! use sqlx::PgPool;
//!
//! # async fn example() -> anyhow::Result<()> {
//! let pool = PgPool::connect("postgres://orders@localhost/shop").await?;
//! let inbox = Inbox::new("inbox")?;
//!
//! // For a table without the column `topic`, `Message::from(id)` is enough.
//! let id = MessageId::new("order-4711")?;
//! let message = Message::new(id, "orders");
//! let result = inbox.process(&pool, &message, async |mut transaction| {
//!     sqlx::query("update stock set amount = amount - 1").execute(&mut *transaction).await?;
//!     anyhow::Ok(()) // names the error type for `?`
//! });
//! match result.await {
//!     Ok(_processed_or_duplicate) => { /* Acknowledge the message. */ }
//!     Err(error) if error.disposition() == Disposition::Reject => { /* Dead-letter it. */ }
//!     Err(_) => { /* Retry this message, or exit. Do not just go on to the next one. */ }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Next steps
//!
//! | Task | See |
//! | --- | --- |
//! | Use a table with another message key or with further columns | [`consumer::Inbox`] |
//! | Reject or postpone a message, including from your own error type | [`consumer::Failure`] |
//! | Test a handler | [`consumer::HandlerTransaction::run`], [`consumer::broker::MemorySource`] |
//! | Let several services each process the same message | [`consumer::broker::Consumer::new`] |
//! | Process many messages in one transaction | [`consumer::Inbox::process_batch`] |
//! | Begin and commit the transaction in your own code | [`consumer::Inbox::claim`] |
//! | Decide what to do after an error | [`consumer::ErrorKind`], [`consumer::Disposition`] |
//! | Collect metrics on messages, retries and dead letters | [`consumer::describe_metrics`] |
//!
//! # Features
//!
//! The examples that use a broker need the following dependencies. Replace `rabbitmq` with the
//! feature for your broker. The exporter is needed only for [metrics](consumer::describe_metrics).
//!
//! ```toml
//! anyhow = "1"
//! inboxd = { path = "../inboxd", default-features = false, features = ["rabbitmq"] }
//! metrics-exporter-prometheus = { version = "0.19", default-features = false, features = [
//!   "http-listener",
//! ] }
//! serde = { version = "1", features = ["derive"] }
//! serde_json = "1"
//! sqlx = { version = "0.9", features = [
//!   "postgres", "runtime-tokio", "tls-rustls-ring-native-roots",
//! ] }
//! tokio = { version = "1", features = ["full"] }
//! tracing-subscriber = "0.3"
//! ```
//!
//! | Feature | What it adds |
//! | --- | --- |
//! | `broker` (default) | [`consumer::broker`]. Each of the next four features turns it on. |
//! | `rabbitmq` | `RabbitSource`, with TLS support, and a re-export of the client `lapin`. |
//! | `nats` | `NatsSource`. You open the connection with `consumer::broker::async_nats`. |
//! | `kafka` | `KafkaSource`, with gzip, snappy, lz4 and zstd. It needs a C++ compiler and make. |
//! | `kafka-tls` | `kafka`, plus TLS and SCRAM. It also needs OpenSSL's headers and pkg-config. |
//! | `service` (default) | The program `inboxd`. It has no API, so turn it off in a consumer. |
//!
//! [`consumer::Inbox`] needs no feature.
//!
#![cfg_attr(
    not(feature = "broker"),
    doc = "[`consumer::broker`]: #features",
    doc = "[`consumer::broker::Consumer::new`]: #features",
    doc = "[`consumer::broker::MemorySource`]: #features"
)]
#![cfg_attr(not(feature = "kafka"), forbid(unsafe_code))]

mod clock;
pub mod consumer;
mod name;

#[cfg(feature = "service")]
#[doc(hidden)]
pub mod service;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
