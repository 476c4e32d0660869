//! Exactly-once processing for consumers of a message broker.
//!
//! A consumer inserts each message into an inbox table, in the same transaction as the work that
//! the message causes. The insert detects duplicates, so the work is committed only once, however
//! often the message is delivered. Acknowledge a message only after its transaction has committed.
//!
//! | Task | Use |
//! | --- | --- |
//! | Process one message, or a batch of messages | [`Inbox::process`], [`Inbox::process_batch`] |
//! | Record a message in a transaction that your code has begun | [`Inbox::claim`], [`commit()`] |
//! | Consume messages from RabbitMQ, Kafka or NATS | [`broker`] |
//!
//! The inbox does not have to be managed by inboxd. Everything in this module also works with an
//! ordinary table that has a unique key.
//!
#![cfg_attr(not(feature = "broker"), doc = "[`broker`]: crate#features")]
#![warn(missing_debug_implementations, unnameable_types)]

mod backoff;
mod batch;
#[cfg(feature = "broker")]
pub mod broker;
mod causes;
mod classify;
mod error;
mod failure;
mod inbox;
mod kind;
mod message;
mod message_id;
mod metrics;
mod outcome;
mod pool;
mod retry_rules;
mod server_limits;
mod sqlstate;
mod time_limit;
mod transaction;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use causes::BoxError;
pub use error::Error;
pub use failure::Failure;
pub use inbox::{Inbox, Isolation};
pub use kind::ErrorKind;
pub use message::Message;
pub use message_id::{InvalidId, MessageId};
pub use metrics::describe_metrics;
pub use outcome::{Claim, Outcome};
pub use retry_rules::Disposition;
pub use transaction::{HandlerTransaction, commit};

pub use crate::name::InvalidTable;

// The crates whose types appear in this API, in the versions that it uses.
pub use {chrono, sqlx, tracing, uuid};

/// Locks a mutex and ignores poisoning. That is safe because no user code runs under these locks.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
