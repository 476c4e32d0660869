//! The interface between the consumer and a broker.

use super::{delivery::RawDelivery, health::Health, retrying::quorum_queue_limits::DeliveryLimit};
use crate::consumer::BoxError;

/// A connection to a broker, from which a [`Consumer`](super::Consumer) receives messages. To
/// support another broker, implement this trait and [`Receipt`].
///
/// The broker must redeliver a message until it is acknowledged, and must not drop a message
/// because it has been delivered many times. If [`Demand::is_ordered`] is true, the broker must
/// also redeliver unacknowledged messages before it delivers later ones. If it cannot do so,
/// `connect` must return an error.
///
/// The consumer cancels a call in progress, by dropping its future, in only two cases:
///
/// - The consumer is stopping. It then calls `close`.
/// - `connect` has taken more than 30 seconds. The consumer then calls `connect` again.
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
    /// The name of the broker, such as `"nats"`. Tracing spans have it in the field
    /// `messaging.system`.
    const SYSTEM: &'static str;

    /// The handle with which the consumer acknowledges or dead-letters one delivery.
    type Receipt: Receipt;

    /// Connects to the broker, and checks that the dead-letter queue exists. The consumer calls
    /// this method when it starts, and again after each [`SourceError::Transient`].
    ///
    /// # Errors
    /// Return [`SourceError::Permanent`] if retrying cannot help, for example because the
    /// dead-letter queue does not exist. Return [`SourceError::Transient`] for any other failure.
    fn connect(&mut self, demand: Demand) -> impl Future<Output = Result<(), SourceError>> + Send;

    /// Waits for the next delivery. `Ok(None)` means that the source has ended. The consumer then
    /// finishes the messages that it has already received, and stops.
    ///
    /// # Errors
    /// Return [`SourceError::Transient`] to make the consumer reconnect, or
    /// [`SourceError::Permanent`] to make it stop.
    fn next(
        &mut self,
    ) -> impl Future<Output = Result<Option<Received<Self::Receipt>>, SourceError>> + Send;

    /// Disconnects from the broker. Every message that was fetched but not acknowledged must be
    /// returned to the broker.
    fn close(self) -> impl Future<Output = ()> + Send;

    /// Lets a source of this crate report problems during which it keeps receiving what it can. An
    /// error from `next` would stop all deliveries. The consumer calls this before `connect`.
    #[doc(hidden)]
    fn set_health(&mut self, _health: Health) {}
}

/// A message from a [`Source`], with the handle that acknowledges it.
#[derive(Debug)]
pub struct Received<R> {
    /// The message.
    pub delivery: RawDelivery,
    /// The handle that acknowledges or dead-letters the message.
    pub receipt: R,
    pub(crate) limit: DeliveryLimit,
}

impl<R> Received<R> {
    /// Pairs a message with its receipt.
    pub fn new(delivery: RawDelivery, receipt: R) -> Self {
        Self {
            delivery,
            receipt,
            limit: DeliveryLimit::default(),
        }
    }
}

/// The settings that a consumer passes to [`Source::connect`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Demand {
    /// The maximum number of unacknowledged messages that the consumer holds.
    pub prefetch: usize,
    /// The maximum total size of the payloads of those messages, in bytes.
    pub prefetch_bytes: usize,
    /// Whether the consumer needs its messages in order, because
    /// [`Consumer::ordered_by`](super::Consumer::ordered_by) was called.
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

/// An error that a [`Source`] returns. The `?` operator converts any other error into
/// [`SourceError::Transient`].
#[derive(Debug)]
#[non_exhaustive]
pub enum SourceError {
    /// A temporary failure. The consumer waits for up to 10 seconds, and then calls
    /// [`Source::connect`] again.
    Transient(BoxError),
    /// A failure that retrying cannot fix. The consumer stops, and
    /// [`Consumer::run`](super::Consumer::run) returns this error with the kind
    /// [`ErrorKind::Broker`](crate::consumer::ErrorKind::Broker).
    Permanent(BoxError),
}

#[cfg(any(feature = "kafka", feature = "nats", feature = "rabbitmq"))]
impl SourceError {
    pub(crate) fn permanent(reason: impl Into<BoxError>) -> Self {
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
    /// Acknowledges the message. It counts towards the prefetch until this call ends, so the call
    /// must not wait for further deliveries. The consumer cancels it after 10 seconds.
    ///
    /// # Errors
    /// The consumer only logs an error from this method. The broker then redelivers the message,
    /// and the consumer skips it as a duplicate if its work was committed.
    fn ack(self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Publishes a copy of `delivery` to the dead-letter queue, and waits for the broker's
    /// confirmation. `headers` contains pairs of a name and a value, which the copy must have in
    /// addition to the message's own headers. The consumer acknowledges the original message
    /// afterwards.
    ///
    /// # Errors
    /// Return an error if the broker has not confirmed the copy. The consumer then keeps the
    /// message, and calls this method again later. It does the same if the call takes more than 10
    /// seconds.
    fn dead_letter(
        &self,
        delivery: &RawDelivery,
        headers: &[(&'static str, String)],
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Returns whether the broker has revoked this delivery, for example after a lost connection or
    /// a rebalance. The consumer discards a revoked delivery without acknowledging it. The default
    /// implementation returns `false`.
    ///
    /// To keep messages in order, revoke all deliveries of the affected connection or broker
    /// partition at the same time. Once this method has returned `true`, it must always do so.
    fn is_revoked(&self) -> bool {
        false
    }

    /// Returns the broker's own limit on the number of unacknowledged messages. The broker sends no
    /// further message while that limit is reached. The default implementation returns
    /// `usize::MAX`, which means no limit.
    fn window(&self) -> usize {
        usize::MAX
    }
}
