//! The interface between the consumer and a broker.

use super::{BoxError, Delivery};

/// Where deliveries come from. Implement it to consume from another broker.
pub trait Source: Send {
    /// The broker's name in spans, as `messaging.system`.
    const SYSTEM: &'static str;

    /// Settles a delivery with the broker.
    type Receipt: Receipt;

    /// Connects, and checks that dead letters have a place. The consumer calls it first, and again
    /// after each [`SourceError::Transient`].
    fn connect(&mut self, demand: Demand) -> impl Future<Output = Result<(), SourceError>> + Send;

    /// Waits for the next delivery. `None` ends the consumer, once it has settled all others.
    fn next(
        &mut self,
    ) -> impl Future<Output = Result<Option<(Delivery, Self::Receipt)>, SourceError>> + Send;

    /// Hands back every message that was fetched and not acknowledged.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// What a consumer needs from its [`Source`].
#[derive(Debug, Clone, Copy)]
pub struct Demand {
    /// The most unacknowledged messages that the consumer holds.
    pub prefetch: usize,
    /// Whether [`Consumer::ordered_by`](super::Consumer::ordered_by) is set.
    pub is_ordered: bool,
}

/// Why a [`Source`] cannot deliver. `?` makes any error a transient one.
#[derive(Debug)]
pub enum SourceError {
    /// The consumer connects again after a pause.
    Transient(BoxError),
    /// Waiting cannot help. [`Consumer::run`](super::Consumer::run) returns it.
    Permanent(BoxError),
}

impl<E: Into<BoxError>> From<E> for SourceError {
    fn from(error: E) -> Self {
        Self::Transient(error.into())
    }
}

/// The right to settle one delivery, once.
pub trait Receipt: Send + Sync {
    /// Reports that the message must not be delivered again. An error does no harm, because the
    /// next delivery is a duplicate.
    fn ack(self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Copies the message to the dead-letter queue with these further headers, and waits for the
    /// broker's confirmation. The consumer acknowledges it afterwards.
    fn dead_letter(
        &self,
        delivery: &Delivery,
        headers: &[(&'static str, String)],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Whether the broker has taken the message back, with a connection or a partition. The
    /// consumer then drops it. To keep the order, all messages of that connection or partition must
    /// be revoked at once, and for good.
    fn is_revoked(&self) -> bool {
        false
    }
}
