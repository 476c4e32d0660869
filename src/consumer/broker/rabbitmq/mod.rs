//! Consumes from RabbitMQ (AMQP 0-9-1). Closing the connection requeues unacknowledged messages,
//! and a quorum queue counts that against each of them.

mod link;
mod prefetch;
mod properties;

use std::{fmt, io, sync::Arc};

use futures_util::{StreamExt, future::BoxFuture};
use lapin::{BasicProperties, ErrorKind, message::Delivery as AmqpMessage, tcp::OwnedTLSConfig};
use tokio::time::timeout;

use self::{
    link::{Address, Link},
    prefetch::Prefetch,
};
use super::{
    delivery::RawDelivery,
    delivery_limit::{BackOfQueue, DeliveryLimit},
    source::{Demand, Receipt, Received, Source, SourceError},
    timeouts::CONNECT_TIMEOUT,
};
use crate::consumer::BoxError;

/// The delivery limit of a quorum queue of RabbitMQ 4, unless the queue has another.
const DEFAULT_DELIVERY_LIMIT: u32 = 20;

/// Returns are compared with quarters of the limit, so a quarter must be at least 1.
const MIN_DELIVERY_LIMIT: u32 = 4;

// Reply codes of AMQP.
const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
const NOT_ALLOWED: u16 = 530;

/// A queue of RabbitMQ. Declare and bind it yourself, as `examples/rabbitmq.rs` does with `lapin`.
///
/// Handlers see numbers in headers as text, and nested headers under names such as
/// `x-death.0.queue`. The properties `content-type`, `content-encoding`, `correlation-id`,
/// `reply-to`, `type` and `app-id` appear as headers too.
///
/// A dead letter is always persistent. It keeps all properties and headers of its message, except
/// the properties `expiration` and `user-id`, and the headers `CC`, `BCC` and `x-delivery-count`.
///
/// # The delivery limit
/// A restart, or a message that is unacknowledged for 30 minutes, returns all prefetched messages.
/// A quorum queue of RabbitMQ 4 drops a message that has returned 20 times. To prevent that:
///
/// 1. After 5 returns, messages are fetched one at a time, so a crash can be traced to one.
/// 2. One of those that has to wait is copied to the back of the queue, which resets its count.
/// 3. After 15 returns, a message is dead-lettered, because it may crash the process.
///
/// # Order
/// A message cannot move to the back and keep its [order](super::Consumer::ordered_by). So an
/// ordered consumer needs a queue without a delivery limit, and refuses to start without
/// [`RabbitSource::without_delivery_limit`]. Declare the queue with these arguments:
///
/// | argument | why |
/// | --- | --- |
/// | `x-delivery-limit = -1` | restarts never drop a waiting message |
/// | `x-single-active-consumer = true` | two processes never share a key, as in a deployment |
///
/// With an order the prefetch is constant, so only `with_prefetch` limits the memory. Lower it only
/// while the queue is empty, because RabbitMQ reorders returned messages that are not all fetched.
pub struct RabbitSource {
    address: Address,
    delivery_limit: Option<u32>,
    prefetch: Prefetch,
    subscription: Option<Subscription>,
}

struct Subscription {
    link: Arc<Link>,
    messages: lapin::Consumer,
}

impl RabbitSource {
    /// An existing queue of the broker at `uri`, such as `amqp://user:password@host:5672/%2f`.
    /// Messages that cannot be processed go to `dead_letter_queue`, which must exist as well.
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
            subscription: None,
        }
    }

    /// Sets a client certificate, or further authorities to trust, for an `amqps://` URI.
    #[must_use]
    pub fn with_tls(mut self, tls: OwnedTLSConfig) -> Self {
        self.address.tls = tls;
        self
    }

    /// States the queue's `delivery-limit` if it is not 20, because AMQP has no way to read it.
    #[must_use]
    pub fn with_delivery_limit(mut self, limit: u32) -> Self {
        self.delivery_limit = Some(limit.max(MIN_DELIVERY_LIMIT));
        self
    }

    /// States that the queue has no delivery limit, which an [order](#order) requires. That is true
    /// of a classic queue, and of a quorum queue with `x-delivery-limit = -1` for which no policy
    /// sets a limit. On RabbitMQ 3, a quorum queue has no limit unless one is set.
    ///
    /// **AMQP has no way to check this. If the queue has a limit, restarts can lose messages.**
    ///
    /// Nothing sets a message aside that [crashes the process](super#a-message-that-crashes).
    #[must_use]
    pub fn without_delivery_limit(mut self) -> Self {
        self.delivery_limit = None;
        self
    }

    /// Refuses an order on a queue that may drop the messages that wait for it.
    fn check_queue_allows_order(&self, demand: Demand) -> Result<(), SourceError> {
        if demand.is_ordered && self.delivery_limit.is_some() {
            return Err(SourceError::permanent(format!(
                "ordered_by needs a queue without a delivery limit, or restarts would lose the \
                 messages that wait. Declare {:?} with x-delivery-limit = -1, and state that with \
                 RabbitSource::without_delivery_limit",
                self.address.queue
            )));
        }
        Ok(())
    }

    /// Returns how close a message is to being dropped by the queue. It is near from a quarter of
    /// the limit on. From three quarters on the limit counts as reached, so that the message is
    /// dead-lettered before the queue drops it.
    fn delivery_limit_status(&self, message: &AmqpMessage, link: &Arc<Link>) -> DeliveryLimit {
        let Some(limit) = self.delivery_limit else {
            return DeliveryLimit::Far;
        };
        let quarter = limit / 4;
        let returns = properties::delivery_count(message);
        if returns < quarter {
            DeliveryLimit::Far
        } else if returns < 3 * quarter {
            DeliveryLimit::Near(Box::new(Requeue {
                link: Arc::clone(link),
                properties: message.properties.clone(),
            }))
        } else {
            DeliveryLimit::Reached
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
        let link = Link::open(self.address.clone()).await?;
        let messages = link.subscribe(self.prefetch.window()).await?;
        Ok(Subscription {
            link: Arc::new(link),
            messages,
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
            let subscription = self.subscription.as_mut().ok_or("not connected")?;
            let next = subscription.messages.next().await;
            match next.ok_or("the queue was closed")? {
                Ok(message) if subscription.link.is_connected() => {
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
                    "the first message of the queue {:?} cannot be parsed, as when a property is \
                     not UTF-8; inspect and reject it on the management page",
                    self.address.queue
                ));
            }
        }

        if is_permanent(&error) {
            SourceError::Permanent(error.into())
        } else {
            SourceError::Transient(error.into())
        }
    }
}

/// Leaves out the URI, which has the password.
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
            if matches!(limit, DeliveryLimit::Far)
                && let Some(window) = self.prefetch.better_window(&message)
            {
                self.prefetch.set_window(window);
                timeout(CONNECT_TIMEOUT, self.subscribe()).await??;
                continue;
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
                // A connection limit that is reached, or a virtual host that is down, may pass.
                NOT_ALLOWED => !text.contains("is reached") && !text.contains("is down"),
                _ => false,
            }
        }
        // rustls reports a bad certificate as invalid data.
        ErrorKind::IOError(error) => error.kind() == io::ErrorKind::InvalidData,
        ErrorKind::InvalidProtocolVersion(_) | ErrorKind::AuthProviderError(_) => true,
        _ => false,
    }
}

/// Acknowledges or dead-letters one RabbitMQ message. The ack uses the channel that delivered it.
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

    /// A disconnect revokes a message, unless the window is 1.
    ///
    /// With that window, the consumer keeps the message and reconnects only after finishing it.
    /// So an outage does not raise its delivery count. The inbox skips the redelivery.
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

impl BackOfQueue for Requeue {
    fn publish<'a>(
        &'a self,
        payload: &'a [u8],
        headers: &'a [(&'static str, String)],
    ) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(async move {
            // The original could not be acknowledged, so each copy would be one more message.
            if !self.link.is_connected() {
                return Err("the broker has taken the message back".into());
            }
            let queue = &self.link.address.queue;
            let properties = properties::for_copy(&self.properties, headers);
            self.link.publish(queue, payload, properties).await
        })
    }
}
