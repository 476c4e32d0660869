//! Message brokers deliver *at least* once. With inboxd, PostgreSQL does the work of each message
//! *exactly* once.
//!
//! A consumer records the id of each message in an `inbox` table, in the transaction that does the
//! work. The table refuses an id that it has seen before, so the work of a message that is
//! delivered again is skipped. `inboxd serve` keeps that table small: it creates a partition for
//! each day and drops the expired ones.
//!
//! **For RabbitMQ, Kafka or NATS, start at [`consumer::broker`].** You write only the handler.
//!
//! # Process a message
//!
//! Create the table with `inboxd init`. An ordinary table will do as well:
//! `create table inbox (message_id uuid primary key)`. Either serves one service.
//!
//! ```no_run
//! use inboxd::consumer::{Disposition, Inbox, Message, MessageId};
//! use sqlx::PgPool;
//!
//! # async fn example() -> anyhow::Result<()> {
//! let pool = PgPool::connect("postgres://orders@localhost/shop").await?;
//! let inbox = Inbox::new("inbox")?;
//!
//! let message = Message::new(MessageId::new("order-4711")?, "orders");
//! let result = inbox.process(&pool, &message, async |mut transaction| {
//!     sqlx::query("update stock set amount = amount - 1").execute(&mut *transaction).await
//! });
//! match result.await {
//!     Ok(_processed_or_duplicate) => { /* Acknowledge the message. */ }
//!     Err(error) if error.disposition() == Disposition::Reject => { /* Dead-letter it. */ }
//!     Err(_) => { /* Do not acknowledge it, so that it is delivered again. */ }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Next steps
//!
//! | to | see |
//! | --- | --- |
//! | use a table with another key or further columns | [`consumer::Inbox`] |
//! | reject or postpone a message, also from your own error type | [`consumer::Failure`] |
//! | test a handler | [`consumer::HandlerTransaction::run`], [`consumer::broker::MemorySource`] |
//! | let several services process each message | [`consumer::broker::Consumer::new`] |
//! | process many messages in one transaction | [`consumer::Inbox::process_batch`] |
//! | begin and commit yourself | [`consumer::Inbox::claim`] |
//! | know what to do after an error | [`consumer::ErrorKind`], [`consumer::Disposition`] |
//! | count messages, retries and dead letters | [`consumer::describe_metrics`] |
//!
//! # Features
//!
//! These are the dependencies that the examples for brokers need:
//!
//! ```toml
//! anyhow = "1"
//! inboxd = { path = "../inboxd", default-features = false, features = ["rabbitmq"] }
//! serde = { version = "1", features = ["derive"] }
//! serde_json = "1"
//! sqlx = { version = "0.9", features = [
//!   "postgres", "runtime-tokio", "tls-rustls-ring-native-roots",
//! ] }
//! tokio = { version = "1", features = ["full"] }
//! tracing-subscriber = "0.3"
//! ```
//!
//! | feature | adds |
//! | --- | --- |
//! | `rabbitmq` | `RabbitSource`, with TLS, and `lapin` |
//! | `nats` | `NatsSource`. You connect with `consumer::broker::async_nats` |
//! | `kafka` | `KafkaSource`, with gzip, snappy, lz4 and zstd. It needs a C compiler and make |
//! | `kafka-tls` | the same with TLS and SCRAM. It needs OpenSSL's headers and pkg-config |
//! | `service`, the default | the program `inboxd`. It has no API, so consumers leave it out |

mod clock;
pub mod consumer;
mod name;

#[cfg(feature = "service")]
#[doc(hidden)]
pub mod service;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
