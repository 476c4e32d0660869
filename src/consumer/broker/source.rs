//! The interface between the consumer and a broker.

use super::delivery::Delivery;
use crate::consumer::BoxError;

/// A connection to a broker that delivers messages. Implement it to support another broker.
pub trait Source: Send {
    /// The broker's name in spans, as `messaging.system`.
    const SYSTEM: &'static str;

    /// The handle with which the consumer acknowledges or dead-letters one delivery.
    type Receipt: Receipt;

    /// Connects to the broker, and checks that the dead-letter queue exists. The consumer calls
    /// this at startup, and again after each [`SourceError::Transient`].
    fn connect(&mut self, demand: Demand) -> impl Future<Output = Result<(), SourceError>> + Send;

    /// Waits for the next delivery. After `None`, the consumer finishes its messages and stops.
    fn next(
        &mut self,
    ) -> impl Future<Output = Result<Option<(Delivery, Self::Receipt)>, SourceError>> + Send;

    /// Disconnects, and returns every fetched but unacknowledged message to the broker.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// The settings that a consumer passes to its [`Source`] when it connects.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Demand {
    /// The maximum number of unacknowledged messages that the consumer holds.
    pub prefetch: usize,
    /// The maximum size of their payloads together.
    pub prefetch_bytes: usize,
    /// Whether [`Consumer::ordered_by`](super::Consumer::ordered_by) is set.
    pub is_ordered: bool,
}

impl Default for Demand {
    fn default() -> Self {
        Self {
            prefetch: 1_000,
            prefetch_bytes: 64 * 1024 * 1024,
            is_ordered: false,
        }
    }
}

/// An error of a [`Source`]. The `?` operator converts any error to a transient one.
#[derive(Debug)]
#[non_exhaustive]
pub enum SourceError {
    /// A temporary failure. The consumer reconnects after a pause.
    Transient(BoxError),
    /// Retrying cannot help, so [`Consumer::run`](super::Consumer::run) returns this error.
    Permanent(BoxError),
}

#[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
impl SourceError {
    pub(super) fn permanent(reason: impl Into<BoxError>) -> Self {
        Self::Permanent(reason.into())
    }
}

impl<E: Into<BoxError>> From<E> for SourceError {
    fn from(error: E) -> Self {
        Self::Transient(error.into())
    }
}

/// The handle that acknowledges or dead-letters one delivery at the broker.
pub trait Receipt: Send + Sync {
    /// Acknowledges the message. A failure is harmless, because the inbox skips the redelivery.
    fn ack(self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Copies the message to the dead-letter queue with these further headers, and waits for the
    /// broker's confirmation. The consumer acknowledges it afterwards.
    fn dead_letter(
        &self,
        delivery: &Delivery,
        headers: &[(&'static str, String)],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Whether the broker has taken the message back, after a disconnect or a rebalance. The
    /// consumer then drops it. To keep the order, revoke all messages of that connection or
    /// partition at once, and permanently.
    fn is_revoked(&self) -> bool {
        false
    }

    /// The broker sends no further message while this many are unacknowledged.
    fn window(&self) -> usize {
        usize::MAX
    }

    /// Whether the message has returned as often as after a series of crashes. If no new message of
    /// this run comes before it, it is the one at which the last run ended, and is dead-lettered.
    fn may_have_crashed(&self) -> bool {
        false
    }

    /// Whether the message was delivered so often that the broker is about to drop it. The consumer
    /// then dead-letters it without another attempt.
    fn is_exhausted(&self) -> bool {
        false
    }

    /// Called when a message without an order has to wait. If its deliveries are adding up, copies
    /// it to the back of its queue with these further headers. After `true` it is acknowledged.
    fn move_to_back(
        &self,
        _delivery: &Delivery,
        _headers: &[(&'static str, String)],
    ) -> impl Future<Output = bool> + Send {
        async { false }
    }
}
