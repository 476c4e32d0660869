//! Message brokers deliver *at least* once. With inboxd, PostgreSQL does the work of each message
//! *exactly* once.
//!
//! A consumer records the id of each message in an `inbox` table, in the transaction that does the
//! work. The table refuses an id that it has seen before, so the work of a message that is
//! delivered again is skipped. `inboxd serve` keeps that table small: it creates a partition for
//! each day and drops the expired ones.
//!
//! # Process a message
//!
//! Create the table with `inboxd init`. In tests, an ordinary table with `primary key (message_id)`
//! will do.
//!
//! ```no_run
//! use inboxd::consumer::{BoxError, Disposition, Inbox, Message, MessageId};
//! use sqlx::PgPool;
//!
//! # async fn example() -> Result<(), BoxError> {
//! let pool = PgPool::connect("postgres://orders@localhost/shop").await?;
//! let inbox = Inbox::new("inbox")?;
//!
//! let id = MessageId::from_name("order-4711")?; // or the UUID that the producer gave the message
//! let message = Message::new(id, "orders");
//! let result = inbox.process(&pool, &message, async |mut transaction| {
//!     sqlx::query("update stock set amount = amount - 1").execute(&mut *transaction).await?;
//!     Ok(())
//! });
//! match result.await {
//!     Ok(_processed_or_duplicate) => { /* Acknowledge the message. */ }
//!     Err(error) if error.disposition() == Disposition::Reject => { /* Move it to the dead letters. */ }
//!     Err(_) => { /* Do not acknowledge it. Its next delivery is processed, or turns out to be a duplicate. */ }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Next steps
//!
//! | to | see |
//! | --- | --- |
//! | write only the handler, and leave the broker to the library | `consumer::broker`, with the feature `rabbitmq`, `kafka` or `nats` |
//! | process many messages in one transaction | [`Inbox::process_batch`](consumer::Inbox::process_batch) |
//! | begin and commit yourself | [`Inbox::claim`](consumer::Inbox::claim), [`commit`](consumer::commit()) |
//! | know what to do after an error | [`ErrorKind`](consumer::ErrorKind), [`Disposition`](consumer::Disposition) |
//! | record the rate of messages and duplicates | [`describe_metrics`](consumer::describe_metrics) |
//!
//! # Features
//!
//! A consumer needs `default-features = false` and, at most, a broker's feature. The default
//! feature `service` is the program `inboxd`, which has no API.

// CONTRIBUTING.md has a map of the program's modules.

#[cfg(feature = "service")]
mod cli;
mod clock;
#[cfg(feature = "service")]
mod config;
pub mod consumer;
#[cfg(feature = "service")]
mod format;
#[cfg(feature = "service")]
mod health;
#[cfg(feature = "service")]
mod inbox;
#[cfg(feature = "service")]
mod maintenance;
#[cfg_attr(not(feature = "service"), allow(dead_code))]
mod name;
#[cfg(feature = "service")]
mod plan;
#[cfg(feature = "service")]
mod postgres;
#[cfg(feature = "service")]
mod server;

#[cfg(feature = "service")]
#[doc(hidden)]
pub use cli::main;
