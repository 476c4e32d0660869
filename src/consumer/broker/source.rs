//! The interface between the consumer and a broker.

use super::{delivery::RawDelivery, delivery_limit::DeliveryLimit};
use crate::consumer::BoxError;

/// A connection to a broker that delivers messages. Implement it and [`Receipt`] to support another
/// broker.
///
/// The broker must deliver a message again until it is acknowledged, and must not drop it for being
/// delivered often. For [`Demand::is_ordered`], it must deliver unacknowledged messages again
/// before later ones, or `connect` must fail.
///
/// The consumer drops a call in progress only when the run ends, or if `connect` takes more than 30
/// seconds. It calls `close` in the first case, and `connect` again in the second.
///
/// # Examples
/// ```
/// use inboxd::consumer::{BoxError, broker::*};
/// # struct Client;
/// # struct Job { number: u64, body: Vec<u8> }
/// # impl Client {
/// #     async fn open(&self, _: usize) -> std::io::Result<()> { Ok(()) }
/// #     async fn fetch(&self) -> std::io::Result<Job> { unimplemented!() }
/// #     async fn delete(&self, _: u64) -> std::io::Result<()> { Ok(()) }
/// #     async fn send(&self, _: &str, _: &[u8], _: &[(&str, String)]) -> std::io::Result<()> {
/// #         Ok(())
/// #     }
/// #     async fn disconnect(&self) {}
/// # }
/// struct JobSource(std::sync::Arc<Client>);
///
/// struct JobReceipt {
///     client: std::sync::Arc<Client>,
///     number: u64,
/// }
///
/// impl Source for JobSource {
///     const SYSTEM: &'static str = "jobs";
///     type Receipt = JobReceipt;
///
///     async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
///         Ok(self.0.open(demand.prefetch).await?)
///     }
///
///     async fn next(&mut self) -> Result<Option<Received<JobReceipt>>, SourceError> {
///         let job = self.0.fetch().await?;
///         let receipt = JobReceipt { client: self.0.clone(), number: job.number };
///         Ok(Some(Received::new(RawDelivery::new("jobs", job.body), receipt)))
///     }
///
///     async fn close(self) {
///         self.0.disconnect().await;
///     }
/// }
///
/// impl Receipt for JobReceipt {
///     async fn ack(self) -> Result<(), BoxError> {
///         Ok(self.client.delete(self.number).await?)
///     }
///
///     async fn dead_letter(
///         &self,
///         delivery: &RawDelivery,
///         headers: &[(&'static str, String)],
///     ) -> Result<(), BoxError> {
///         Ok(self.client.send("dead", &delivery.payload, headers).await?)
///     }
/// }
/// ```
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
    ) -> impl Future<Output = Result<Option<Received<Self::Receipt>>, SourceError>> + Send;

    /// Disconnects, and returns every fetched but unacknowledged message to the broker.
    fn close(self) -> impl Future<Output = ()> + Send;
}

/// A message from a [`Source`], with the handle that acknowledges it.
#[derive(Debug)]
pub struct Received<R> {
    /// The message.
    pub delivery: RawDelivery,
    /// The handle that acknowledges or dead-letters the message.
    pub receipt: R,
    pub(super) limit: DeliveryLimit,
}

impl<R> Received<R> {
    /// Pairs a message with its receipt.
    pub fn new(delivery: RawDelivery, receipt: R) -> Self {
        Self {
            delivery,
            receipt,
            limit: DeliveryLimit::Far,
        }
    }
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
        delivery: &RawDelivery,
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
}
