//! Exactly-once processing for consumers of a message broker.
//!
//! A consumer records each message in the transaction of its work. The inbox table refuses a
//! message that was recorded before, so the work of a message that is delivered several times is
//! committed once. Acknowledge a message only after that.
//!
//! | to | use |
//! | --- | --- |
//! | process a message or a batch | [`Inbox::process`], [`Inbox::process_batch`] |
//! | keep your own transaction | [`Inbox::claim`], [`commit()`] |
//! | consume from RabbitMQ, Kafka or NATS | [`broker`] |
//!
//! Everything works on an ordinary table with a unique key, too.

mod backoff;
pub mod broker;
mod cause;
mod disposition;
mod error;
mod failure;
mod inbox;
mod message;
mod message_id;
mod metrics;
mod process;
mod table;
mod transaction;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use disposition::Disposition;
pub use error::{BoxError, Error, ErrorKind};
pub use failure::Failure;
pub use inbox::{Claim, Inbox};
pub use message::Message;
pub use message_id::{InvalidId, MessageId};
pub use metrics::describe_metrics;
pub use process::Outcome;
pub use transaction::{HandlerTransaction, commit};

pub use crate::name::InvalidTable;

/// No code of a user runs under these locks, so a panic cannot leave their values half changed.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
