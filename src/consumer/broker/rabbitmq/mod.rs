//! Consumes from RabbitMQ (AMQP 0-9-1). Closing the connection requeues unacknowledged messages,
//! and a quorum queue counts that against each of them.

mod arrivals;
mod backlog;
mod hold_limit;
mod link;
mod prefetch;
mod properties;
mod question;

use std::{
    fmt, io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::{StreamExt, future::BoxFuture};
use lapin::{BasicProperties, ErrorKind, message::Delivery as AmqpMessage, tcp::OwnedTLSConfig};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use self::{
    link::{Address, Link},
    prefetch::Prefetch,
    question::QueueQuestion,
};
use super::{
    delivery::RawDelivery,
    health::Health,
    receiving::stalls::{Stalls, Watch},
    retrying::quorum_queue_limits::{BackOfQueue, DeliveryLimit},
    source::{Demand, Receipt, Received, Source, SourceError},
    timeouts::CONNECT_TIMEOUT,
};
use crate::consumer::BoxError;

/// The delivery limit of a quorum queue of RabbitMQ 4, unless the queue has another.
const DEFAULT_DELIVERY_LIMIT: u32 = 20;

/// Returns are compared with quarters of the limit, so a quarter must be at least 1.
const MIN_DELIVERY_LIMIT: u32 = 4;

/// How often a consumer that waits for a message notes that. Several fit between two questions.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

// Reply codes of AMQP.
const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
const PRECONDITION_FAILED: u16 = 406;
const NOT_ALLOWED: u16 = 530;

/// A source of messages that reads a RabbitMQ queue.
///
/// You must declare and bind the queue yourself. `examples/rabbitmq.rs` shows how to declare queues
/// with `lapin`. It must be a quorum queue or a classic queue. The source refuses a stream.
///
/// A handler receives numeric header values as text. Nested headers are flattened, and get names
/// such as `x-death.0.queue`. The message properties `content-type`, `content-encoding`,
/// `correlation-id`, `reply-to`, `type` and `app-id` also appear as headers.
///
/// A dead letter, which is the copy of a message in the dead-letter queue, is always persistent. It
/// keeps all properties and headers of the original message, except for the properties `expiration`
/// and `user-id`, and the headers `CC`, `BCC` and `x-delivery-count`.
///
/// # The delivery limit
/// By default, a quorum queue in RabbitMQ 4 drops a message that has been returned to the queue 20
/// times. All messages that the consumer has prefetched are returned when the consumer restarts, or
/// when one message remains unacknowledged for 30 minutes. The library keeps messages below the
/// limit of 20 as follows:
///
/// 1. A consumer that starts at a message which has been returned at least 5 times fetches such
///    messages one at a time, so that a crash can be attributed to a single message.
/// 2. If such a message has to wait for a retry, or is still waiting when the consumer shuts down,
///    it is copied to the back of the queue, which resets its delivery count.
/// 3. A message that has been returned 15 times is moved to the dead-letter queue, because it may
///    be crashing the process. That happens when it arrives, even if all handlers are busy.
///
/// # Order
/// Moving a message to the back of the queue would change the [order of
/// messages](super::Consumer::ordered_by). A consumer that uses `ordered_by` therefore needs a
/// queue without a delivery limit, and refuses to start unless you call
/// [`RabbitSource::without_delivery_limit`]. Declare the queue with these arguments:
///
/// | Argument | Purpose |
/// | --- | --- |
/// | `x-delivery-limit = -1` | Restarts never cause a waiting message to be dropped. |
/// | `x-single-active-consumer = true` | Only one process consumes, even during a deployment. |
///
/// Without a single active consumer, two processes could work on the same ordering key at once.
///
/// If a message has been unacknowledged for 28 minutes, the source reconnects, which returns all
/// its messages in their order. RabbitMQ 4.3 would reorder them at its consumer timeout, so do not
/// lower that timeout from its default of 30 minutes.
///
/// With `ordered_by`, the number of prefetched messages is not adjusted to their size, so only
/// `with_prefetch` limits memory use. Lower that setting only while the queue is empty, because
/// RabbitMQ reorders returned messages if the consumer does not fetch all of them again.
pub struct RabbitSource {
    address: Address,
    delivery_limit: Option<u32>,
    prefetch: Prefetch,
    stalls: Arc<Stalls>,
    subscription: Option<Subscription>,
}

struct Subscription {
    link: Arc<Link>,
    messages: lapin::Consumer,
    watch: Watch,
    _hold_limit: AbortOnDropHandle<()>,
}

impl Subscription {
    /// Waits for the next message. A consumer does so only while its prefetch has room, and the
    /// wait shows that no message lies in lapin's buffer, where we could not count it.
    async fn next(&mut self) -> Option<lapin::Result<AmqpMessage>> {
        loop {
            match timeout(WAIT_INTERVAL, self.messages.next()).await {
                Ok(next) => return next,
                Err(_) => self.link.has_waited_in_vain.store(true, Ordering::Relaxed),
            }
        }
    }
}

impl RabbitSource {
    /// Creates a source that reads `queue`, and moves messages that cannot be processed to
    /// `dead_letter_queue`. Both queues must already exist.
    ///
    /// `uri` is the address of the broker, such as `amqp://user:password@host:5672/%2f`.
    ///
    /// This function does not connect to RabbitMQ. An invalid URI or a missing queue is reported as
    /// an error by [`Consumer::run`](super::Consumer::run).
    pub fn new(
        uri: impl Into<String>,
        queue: impl Into<String>,
        dead_letter_queue: impl Into<String>,
    ) -> Self {
        let address = Address {
            uri: uri.into(),
            tls: OwnedTLSConfig::default(),
            queue: queue.into(),
            dead_letter_queue: dead_letter_queue.into(),
        };
        Self {
            address,
            delivery_limit: Some(DEFAULT_DELIVERY_LIMIT),
            prefetch: Prefetch::default(),
            stalls: Arc::default(),
            subscription: None,
        }
    }

    /// Sets the TLS configuration for an `amqps://` URI: a client certificate, or additional
    /// certificate authorities to trust.
    #[must_use]
    pub fn with_tls(mut self, tls: OwnedTLSConfig) -> Self {
        self.address.tls = tls;
        self
    }

    /// Tells the library the queue's `delivery-limit`, which is the number of times that a message
    /// can be returned to the queue. The default is 20.
    ///
    /// Call this method if the queue has a different limit, because AMQP provides no way to read
    /// the limit. It does not change the queue. A value below 4 is treated as 4.
    #[must_use]
    pub fn with_delivery_limit(mut self, limit: u32) -> Self {
        self.delivery_limit = Some(limit.max(MIN_DELIVERY_LIMIT));
        self
    }

    /// Tells the library that the queue has no delivery limit. This is required for [processing
    /// messages in order](#order).
    ///
    /// A classic queue has no delivery limit. A quorum queue has none if it was declared with
    /// `x-delivery-limit = -1` and no policy sets a limit. In RabbitMQ 3, a quorum queue has no
    /// limit unless you set one.
    ///
    /// **The library cannot verify this through AMQP. If the queue does have a limit, restarts of
    /// the consumer can lose messages.**
    ///
    /// Without a delivery limit, a message that [crashes the process](super#a-message-that-crashes)
    /// is never moved to the dead-letter queue automatically.
    #[must_use]
    pub fn without_delivery_limit(mut self) -> Self {
        self.delivery_limit = None;
        self
    }

    /// Refuses an order on a queue that may drop the messages that wait for it.
    fn check_queue_allows_order(&self, demand: Demand) -> Result<(), SourceError> {
        if demand.is_ordered && self.delivery_limit.is_some() {
            return Err(SourceError::permanent(format!(
                "ordered_by needs a queue without a delivery limit, because each restart of the \
                 consumer returns its waiting messages to the queue, and RabbitMQ drops a message \
                 that has been returned more often than the limit allows; declare the queue {:?} \
                 with x-delivery-limit = -1, and then call RabbitSource::without_delivery_limit",
                self.address.queue
            )));
        }
        Ok(())
    }

    /// Returns how close a message is to being dropped by the queue. It is near from a quarter of
    /// the limit on. From three quarters on the limit counts as reached, so that the message is
    /// dead-lettered before the queue drops it.
    ///
    /// The count of a first delivery is left over from another queue, and is at most near. If we
    /// returned that message to a classic queue, the count would look like this queue's own.
    fn delivery_limit_status(&self, message: &AmqpMessage, link: &Arc<Link>) -> DeliveryLimit {
        let Some(limit) = self.delivery_limit else {
            return DeliveryLimit {
                exists: self.prefetch.is_ordered(),
                ..DeliveryLimit::default()
            };
        };
        let quarter = limit / 4;
        let returns = properties::delivery_count(message);
        let is_reached = message.redelivered && returns >= 3 * quarter;
        let mut back_of_queue: Option<Box<dyn BackOfQueue>> = None;
        if returns >= quarter && !is_reached {
            back_of_queue = Some(Box::new(Requeue {
                link: Arc::clone(link),
                properties: message.properties.clone(),
            }));
        }
        DeliveryLimit {
            exists: true,
            back_of_queue,
            is_reached,
        }
    }

    /// Subscribes on a new connection. A quorum queue cannot change a subscription's prefetch.
    async fn subscribe(&mut self) -> Result<(), SourceError> {
        self.disconnect().await;
        match self.open_subscription().await {
            Ok(subscription) => {
                self.subscription = Some(subscription);
                Ok(())
            }
            Err(error) => Err(self.record_failure(error)),
        }
    }

    async fn open_subscription(&self) -> lapin::Result<Subscription> {
        let (link, messages) =
            Link::subscribed(self.address.clone(), self.prefetch.window()).await?;
        let question = QueueQuestion::new(Arc::downgrade(&link));
        let hold_limit = tokio::spawn(hold_limit::enforce(Arc::downgrade(&link)));
        Ok(Subscription {
            link,
            messages,
            watch: self.stalls.watch(question),
            _hold_limit: AbortOnDropHandle::new(hold_limit),
        })
    }

    async fn disconnect(&mut self) {
        if let Some(subscription) = self.subscription.take() {
            // Do not cancel first, or the next consumer would overtake our unacked messages.
            subscription.link.close().await;
        }
    }

    /// Waits for the next message that the broker has not taken back already.
    async fn receive(&mut self) -> Result<(AmqpMessage, Arc<Link>), SourceError> {
        loop {
            let subscription = self
                .subscription
                .as_mut()
                .ok_or("not connected to RabbitMQ")?;
            let next = subscription.next().await;
            match next.ok_or("the subscription to the RabbitMQ queue has ended")? {
                Ok(message) if subscription.link.is_connected() => {
                    subscription.watch.record_message();
                    return Ok((message, Arc::clone(&subscription.link)));
                }
                // The error follows the messages that lapin had buffered.
                Ok(_taken_back) => {}
                Err(error) => return Err(self.record_failure(error)),
            }
        }
    }

    /// Records a failure, and returns it as permanent if it must end the run.
    ///
    /// lapin drops the connection at a message that it cannot parse, so that message can be neither
    /// read nor rejected. The run ends once it is the first of the queue.
    fn record_failure(&mut self, error: lapin::Error) -> SourceError {
        if let ErrorKind::ParsingError(_) = error.kind() {
            self.prefetch.record_parse_failure();
            if self.prefetch.is_unparsable_message_first() {
                return SourceError::permanent(format!(
                    "the first message of the queue {:?} cannot be parsed, for example because one \
                     of its properties is not valid UTF-8; inspect and reject that message in \
                     RabbitMQ's management UI",
                    self.address.queue
                ));
            }
        }

        if let ErrorKind::ProtocolError(refusal) = error.kind()
            && refusal.get_id() == PRECONDITION_FAILED
            && refusal.get_message().as_str().contains(link::PRIORITY)
        {
            return SourceError::permanent(format!(
                "the RabbitMQ queue {:?} is a stream, which does not deliver the messages that \
                 arrive or are unacknowledged while the consumer is disconnected; use a quorum \
                 queue or a classic queue",
                self.address.queue
            ));
        }

        if is_permanent(&error) {
            SourceError::Permanent(error.into())
        } else {
            SourceError::Transient(error.into())
        }
    }
}

/// The output omits the URI, because it contains the password.
impl fmt::Debug for RabbitSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitSource")
            .field("queue", &self.address.queue)
            .field("dead_letter_queue", &self.address.dead_letter_queue)
            .field("delivery_limit", &self.delivery_limit)
            .finish_non_exhaustive()
    }
}

impl Source for RabbitSource {
    const SYSTEM: &'static str = "rabbitmq";

    type Receipt = RabbitReceipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        self.address.check().map_err(SourceError::Permanent)?;
        self.check_queue_allows_order(demand)?;
        self.prefetch.reset_for_connection(demand);
        self.subscribe().await
    }

    async fn next(&mut self) -> Result<Option<Received<RabbitReceipt>>, SourceError> {
        loop {
            let (mut message, link) = self.receive().await?;
            self.prefetch.record_parsed(&message);

            // Subscribing again returns this message, which one near the limit cannot afford.
            let limit = self.delivery_limit_status(&message, &link);
            if limit.is_far()
                && let Some(window) = self.prefetch.better_window(&message)
            {
                self.prefetch.set_window(window);
                // The box keeps this large future out of the one that is built for every message.
                timeout(CONNECT_TIMEOUT, Box::pin(self.subscribe())).await??;
                continue;
            }

            if self.prefetch.is_ordered() {
                link.arrivals.add(message.delivery_tag);
            }
            let delivery = properties::take_delivery(&mut message);
            let receipt = RabbitReceipt {
                delivery_tag: message.delivery_tag,
                properties: Box::new(message.properties),
                window: self.prefetch.window(),
                link,
            };
            return Ok(Some(Received {
                delivery,
                receipt,
                limit,
            }));
        }
    }

    async fn close(mut self) {
        self.disconnect().await;
    }

    fn set_health(&mut self, health: Health) {
        self.stalls = Stalls::new(health);
    }
}

/// Whether the error shows wrong settings. An unknown error counts as an outage, and is retried.
fn is_permanent(error: &lapin::Error) -> bool {
    match error.kind() {
        // RabbitMQ uses these codes for wrong settings and for outages. Only the text differs.
        ErrorKind::ProtocolError(error) => {
            let text = error.get_message().as_str();
            match error.get_id() {
                // Another consumer's exclusive use of the queue ends when that consumer does.
                ACCESS_REFUSED => !text.contains("exclusive use"),
                // A queue that exists but whose node is down gets another text.
                NOT_FOUND => text.contains("no queue"),
                // A limit of connections or channels, or a virtual host that is down, may pass.
                NOT_ALLOWED => !text.contains(" reached") && !text.contains("is down"),
                _ => false,
            }
        }
        // rustls reports a bad certificate as invalid data.
        ErrorKind::IOError(error) => error.kind() == io::ErrorKind::InvalidData,
        ErrorKind::InvalidProtocolVersion(_) | ErrorKind::AuthProviderError(_) => true,
        _ => false,
    }
}

/// The [`Receipt`] for one RabbitMQ message, with which the message is acknowledged or copied to
/// the dead-letter queue.
///
/// The acknowledgement is sent on the channel that delivered the message.
#[derive(Debug)]
pub struct RabbitReceipt {
    delivery_tag: u64,
    properties: Box<BasicProperties>,
    /// The prefetch of the subscription.
    window: usize,
    link: Arc<Link>,
}

impl Receipt for RabbitReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        self.link.ack(self.delivery_tag).await?;
        Ok(())
    }

    async fn dead_letter(
        &self,
        delivery: &RawDelivery,
        headers: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let queue = &self.link.address.dead_letter_queue;
        let properties = properties::for_copy(&self.properties, headers);
        self.link
            .publish(queue, &delivery.payload, properties)
            .await
    }

    /// Returns `true` if the connection that delivered the message has been lost, unless the
    /// message was fetched on its own, with a prefetch count of 1.
    ///
    /// In that case, the consumer keeps the message, and reconnects only after it has finished with
    /// the message. An outage therefore does not keep raising the message's delivery count. When
    /// RabbitMQ delivers the message again, the inbox skips it as a duplicate.
    fn is_revoked(&self) -> bool {
        self.window > 1 && !self.link.is_connected()
    }

    fn window(&self) -> usize {
        self.window
    }
}

/// Copies one message to the back of its queue.
#[derive(Debug)]
struct Requeue {
    link: Arc<Link>,
    properties: BasicProperties,
}

impl DeliveryLimit {
    fn is_far(&self) -> bool {
        self.back_of_queue.is_none() && !self.is_reached
    }
}

impl BackOfQueue for Requeue {
    fn publish<'a>(
        &'a self,
        payload: &'a [u8],
        headers: &'a [(&'static str, String)],
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            // The original could not be acknowledged, so each copy would be one more message.
            if !self.link.is_connected() {
                return Err(
                    "the channel was closed, so RabbitMQ has already returned the message to the \
                     queue"
                        .into(),
                );
            }
            let queue = &self.link.address.queue;
            let properties = properties::for_copy(&self.properties, headers);
            self.link.publish(queue, payload, properties).await
        })
    }
}
