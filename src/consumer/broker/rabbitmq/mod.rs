//! Consumes from RabbitMQ (AMQP 0-9-1). Closing the connection requeues unacknowledged messages,
//! and a quorum queue counts that against each of them.

mod link;
mod prefetch;
mod properties;

use std::{io, sync::Arc};

use futures_util::StreamExt;
use lapin::{ErrorKind, message::Delivery as AmqpMessage, tcp::OwnedTLSConfig};
use tokio::time::timeout;

use self::{
    link::{Address, Link},
    prefetch::{Prefetch, Standing},
};
use super::{
    delivery::Delivery,
    source::{Demand, Receipt, Source, SourceError},
    timeouts::CONNECT_TIMEOUT,
};
use crate::consumer::BoxError;

/// The delivery limit of a quorum queue of RabbitMQ 4, unless the queue has another.
const DEFAULT_DELIVERY_LIMIT: u32 = 20;

// Reply codes of AMQP.
const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
const NOT_ALLOWED: u16 = 530;

/// A queue of RabbitMQ. Declare and bind it yourself, as `examples/rabbitmq.rs` does with `lapin`.
///
/// RabbitMQ spreads messages over the consumers of a queue without regard to keys. To keep their
/// [order](super::Consumer::ordered_by) with several processes, also during a deployment, declare
/// the queue with `x-single-active-consumer`.
///
/// Handlers see numbers in headers as text, and nested headers under names such as
/// `x-death.0.queue`. The properties `content-type`, `content-encoding`, `correlation-id`,
/// `reply-to`, `type` and `app-id` appear as headers too.
///
/// # The delivery limit
/// A restart, or a message that is unacknowledged for 30 minutes, returns all prefetched messages.
/// A quorum queue of RabbitMQ 4 drops a message that has returned 20 times. To prevent that:
///
/// 1. After 5 returns, messages are processed one at a time, so a crash can be traced to one.
/// 2. Without an [order](super::Consumer::ordered_by), they are fetched one at a time too. One that
///    has to wait is copied to the back of the queue, which resets its count.
/// 3. With an order, one that has to wait holds up all others, and the consumer does not subscribe
///    again until it is processed. After 10 returns, a restart dead-letters the first new one.
/// 4. After 15 returns, any message is dead-lettered.
///
/// With an order the prefetch is constant, so only `with_prefetch` limits the memory.
pub struct RabbitSource {
    address: Address,
    delivery_limit: u32,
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
            delivery_limit: DEFAULT_DELIVERY_LIMIT,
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
    /// Pass `u32::MAX` for a quorum queue without a limit, which is the default of RabbitMQ 3.
    #[must_use]
    pub fn with_delivery_limit(mut self, limit: u32) -> Self {
        self.delivery_limit = limit.max(4);
        self
    }

    /// Connects again, because a quorum queue cannot change the prefetch of a subscription.
    async fn subscribe(&mut self) -> Result<(), SourceError> {
        self.disconnect().await;
        match self.open_subscription().await {
            Ok(subscription) => {
                self.subscription = Some(subscription);
                Ok(())
            }
            Err(error) => Err(self.classify(error)),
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
                Err(error) => return Err(self.classify(error)),
            }
        }
    }

    /// Decides whether an error ends the run.
    ///
    /// lapin drops the connection at a message that it cannot parse, so that message can be neither
    /// read nor rejected. The run ends once it is the first of the queue.
    fn classify(&mut self, error: lapin::Error) -> SourceError {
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

impl Source for RabbitSource {
    const SYSTEM: &'static str = "rabbitmq";

    type Receipt = RabbitReceipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        self.address.check().map_err(SourceError::Permanent)?;
        self.prefetch.start(demand);
        self.subscribe().await
    }

    async fn next(&mut self) -> Result<Option<(Delivery, RabbitReceipt)>, SourceError> {
        loop {
            let (mut message, link) = self.receive().await?;
            let Some(standing) = self.prefetch.admit(&message, self.delivery_limit) else {
                timeout(CONNECT_TIMEOUT, self.subscribe()).await??;
                continue;
            };

            let delivery = properties::take_delivery(&mut message);
            let receipt = RabbitReceipt {
                message: Box::new(message),
                standing,
                link,
            };
            return Ok(Some((delivery, receipt)));
        }
    }

    async fn close(mut self) {
        self.disconnect().await;
    }
}

fn is_permanent(error: &lapin::Error) -> bool {
    match error.kind() {
        // RabbitMQ uses these codes for wrong settings and for outages. Only the text differs.
        ErrorKind::ProtocolError(error) => {
            let text = error.get_message().as_str();
            match error.get_id() {
                ACCESS_REFUSED => !text.contains("exclusive use"),
                NOT_FOUND => text.contains("no queue"),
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
pub struct RabbitReceipt {
    message: Box<AmqpMessage>,
    standing: Standing,
    link: Arc<Link>,
}

impl RabbitReceipt {
    /// Copies the message to a queue, and waits for the broker's confirmation.
    async fn copy_to(
        &self,
        queue: &str,
        payload: &[u8],
        headers: &[(&str, String)],
    ) -> Result<(), BoxError> {
        let properties = properties::for_copy(&self.message.properties, headers);
        self.link.publish(queue, payload, properties).await
    }
}

impl Receipt for RabbitReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        self.link.ack(self.message.delivery_tag).await?;
        Ok(())
    }

    async fn dead_letter(
        &self,
        delivery: &Delivery,
        headers: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let queue = &self.link.address.dead_letter_queue;
        self.copy_to(queue, &delivery.payload, headers).await
    }

    /// A message that is processed alone is kept after a disconnect. The consumer connects again
    /// only when it is done, so its count stands still in an outage. The redelivery is a duplicate.
    fn is_revoked(&self) -> bool {
        self.standing.window > 1 && !self.link.is_connected()
    }

    fn window(&self) -> usize {
        self.standing.window
    }

    fn may_have_crashed(&self) -> bool {
        self.standing.may_have_crashed
    }

    fn is_exhausted(&self) -> bool {
        self.standing.is_exhausted
    }

    async fn move_to_back(&self, delivery: &Delivery, headers: &[(&'static str, String)]) -> bool {
        let copy = self.copy_to(&self.link.address.queue, &delivery.payload, headers);
        self.standing.is_suspect && self.link.is_connected() && copy.await.is_ok()
    }
}
