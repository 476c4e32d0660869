//! Consumes from RabbitMQ (AMQP 0-9-1). Closing the connection requeues unacknowledged messages,
//! and a quorum queue counts that against each of them.

mod prefetch;
mod properties;

use std::sync::Arc;

use futures_util::StreamExt;
use lapin::{
    Channel, Confirmation, Connection, ConnectionProperties, ErrorKind,
    message::Delivery as AmqpMessage,
    options::{BasicPublishOptions, QueueDeclareOptions},
    tcp::OwnedTLSConfig,
    types::ShortString,
    uri::AMQPUri,
};
use tokio::time::timeout;

use self::prefetch::{Prefetch, Standing};
use super::{BoxError, CONNECT_TIMEOUT, Delivery, Demand, Receipt, Source, SourceError};

const SUCCESS: u16 = 200;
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
    settings: Settings,
    prefetch: Prefetch,
    open: Option<(Arc<Link>, lapin::Consumer)>,
}

#[derive(Clone)]
struct Settings {
    uri: String,
    tls: OwnedTLSConfig,
    queue: String,
    dead_letter_queue: String,
    delivery_limit: u32,
}

struct Link {
    settings: Settings,
    connection: Connection,
    channel: Channel,
    /// A separate connection for dead letters. When RabbitMQ is short of memory it blocks
    /// connections that publish, which would also block our acknowledgements.
    publisher: tokio::sync::Mutex<Option<Connection>>,
}

/// Acknowledges or dead-letters one RabbitMQ message. The ack uses the channel that delivered it.
pub struct RabbitReceipt {
    message: Box<AmqpMessage>,
    standing: Standing,
    link: Arc<Link>,
}

impl Settings {
    fn check(&self) -> Result<(), BoxError> {
        if self.queue == self.dead_letter_queue {
            return Err(format!("dead letters need another queue than {:?}", self.queue).into());
        }
        // Discard the URI parser's error, because it may quote the password.
        let invalid = |_| "the URI is not valid; write amqp://user:password@host:5672/%2f";
        self.uri.parse::<AMQPUri>().map_err(invalid)?;
        ShortString::try_new(&self.queue)?;
        ShortString::try_new(&self.dead_letter_queue)?;
        Ok(())
    }

    async fn connect(&self) -> lapin::Result<Connection> {
        let name = format!("inboxd {}", self.queue);
        let properties = ConnectionProperties::default().with_connection_name(name.into());
        let runtime = lapin::runtime::default_runtime()?;
        Connection::connect_with_config(&self.uri, properties, self.tls.clone(), runtime).await
    }
}

impl RabbitSource {
    /// An existing queue of the broker at `uri`, such as `amqp://user:password@host:5672/%2f`.
    /// Messages that cannot be processed go to `dead_letter_queue`, which must exist as well.
    pub fn new(
        uri: impl Into<String>,
        queue: impl Into<String>,
        dead_letter_queue: impl Into<String>,
    ) -> Self {
        let settings = Settings {
            uri: uri.into(),
            tls: OwnedTLSConfig::default(),
            queue: queue.into(),
            dead_letter_queue: dead_letter_queue.into(),
            delivery_limit: 20,
        };
        Self {
            settings,
            prefetch: Prefetch::default(),
            open: None,
        }
    }

    /// Sets a client certificate, or further authorities to trust, for an `amqps://` URI.
    #[must_use]
    pub fn with_tls(mut self, tls: OwnedTLSConfig) -> Self {
        self.settings.tls = tls;
        self
    }

    /// States the queue's `delivery-limit` if it is not 20, because AMQP has no way to read it.
    /// Pass `u32::MAX` for a quorum queue without a limit, which is the default of RabbitMQ 3.
    #[must_use]
    pub fn with_delivery_limit(mut self, limit: u32) -> Self {
        self.settings.delivery_limit = limit.max(4);
        self
    }

    /// Connects again, because a quorum queue cannot change the prefetch of a subscription.
    async fn subscribe(&mut self) -> Result<(), SourceError> {
        self.disconnect().await;
        let (settings, window) = (self.settings.clone(), self.prefetch.window);
        let open = async {
            let connection = settings.connect().await?;
            let channel = connection.create_channel().await?;
            let only_check = QueueDeclareOptions {
                passive: true,
                ..Default::default()
            };
            let name = settings.dead_letter_queue.as_str().into();
            channel
                .queue_declare(name, only_check, Default::default())
                .await?;
            let prefetch = u16::try_from(window).unwrap_or(u16::MAX);
            channel.basic_qos(prefetch, Default::default()).await?;
            let name = settings.queue.as_str().into();
            let consumer =
                channel.basic_consume(name, "".into(), Default::default(), Default::default());
            let consumer = consumer.await?;
            let link = Link {
                settings,
                connection,
                channel,
                publisher: Default::default(),
            };
            Ok((Arc::new(link), consumer))
        };
        self.open = Some(open.await.map_err(|error| self.judge(error))?);
        Ok(())
    }

    async fn disconnect(&mut self) {
        if let Some((link, _consumer)) = self.open.take() {
            // Do not cancel first, or the next consumer would overtake our unacked messages.
            let _ = link.channel.close(SUCCESS, "".into()).await;
            let _ = link.connection.close(SUCCESS, "".into()).await;
        }
    }

    /// lapin drops the connection at a message that it cannot parse, so that message can be neither
    /// read nor rejected. The run ends once it is the first of the queue.
    fn judge(&mut self, error: lapin::Error) -> SourceError {
        match error.kind() {
            ErrorKind::ParsingError(_) if self.prefetch.has_found_unparsable() => {
                let queue = &self.settings.queue;
                let reason = format!(
                    "the first message of the queue {queue:?} cannot be parsed, as when a property \
                     is not UTF-8; inspect and reject it on the management page"
                );
                SourceError::Permanent(reason.into())
            }
            _ if is_permanent(&error) => SourceError::Permanent(error.into()),
            _ => error.into(),
        }
    }
}

impl Source for RabbitSource {
    const SYSTEM: &'static str = "rabbitmq";

    type Receipt = RabbitReceipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        self.settings.check().map_err(SourceError::Permanent)?;
        self.prefetch.start(demand);
        self.subscribe().await
    }

    async fn next(&mut self) -> Result<Option<(Delivery, RabbitReceipt)>, SourceError> {
        loop {
            let (link, consumer) = self.open.as_mut().ok_or("not connected")?;
            let link = Arc::clone(link);
            let message = consumer.next().await.ok_or("the queue was closed")?;
            let mut message = Box::new(message.map_err(|error| self.judge(error))?);
            if !link.channel.status().connected() {
                continue; // The broker has taken the message back. The error follows.
            }
            let Some(standing) = self.prefetch.admit(&message, link.settings.delivery_limit) else {
                timeout(CONNECT_TIMEOUT, self.subscribe()).await??;
                continue;
            };
            let delivery = properties::delivery(&mut message);
            return Ok(Some((
                delivery,
                RabbitReceipt {
                    message,
                    standing,
                    link,
                },
            )));
        }
    }

    async fn close(mut self) {
        self.disconnect().await;
    }
}

fn is_permanent(error: &lapin::Error) -> bool {
    match error.kind() {
        // RabbitMQ uses these codes for wrong settings and for outages. Only the text differs.
        ErrorKind::ProtocolError(error) => match (error.get_id(), error.get_message().as_str()) {
            (ACCESS_REFUSED, text) => !text.contains("exclusive use"),
            (NOT_FOUND, text) => text.contains("no queue"),
            (NOT_ALLOWED, text) => !text.contains("is reached") && !text.contains("is down"),
            _ => false,
        },
        // rustls reports a bad certificate as invalid data.
        ErrorKind::IOError(error) => error.kind() == std::io::ErrorKind::InvalidData,
        ErrorKind::InvalidProtocolVersion(_) | ErrorKind::AuthProviderError(_) => true,
        _ => false,
    }
}

impl RabbitReceipt {
    /// Copies the message to a queue, and waits for the broker's confirmation.
    async fn copy_to(
        &self,
        queue: &str,
        payload: &[u8],
        headers: &[(&str, String)],
    ) -> Result<(), BoxError> {
        let mut slot = self.link.publisher.lock().await;
        let connection = match slot.take().filter(|open| open.status().connected()) {
            Some(open) => open,
            None => self.link.settings.connect().await?,
        };
        // Use a new channel each time, because RabbitMQ closes it if it refuses the copy.
        let channel = slot.insert(connection).create_channel().await?;
        drop(slot);
        channel.confirm_select(Default::default()).await?;
        let options = BasicPublishOptions {
            mandatory: true,
            ..Default::default()
        };
        let properties = properties::for_copy(&self.message.properties, headers);
        let publish = channel.basic_publish("".into(), queue.into(), options, payload, properties);
        let confirmation = publish.await?.await?;
        channel.close(SUCCESS, "".into()).await?;
        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_)) => Err(format!("there is no queue {queue}").into()),
            _ => Err("the broker did not store the message".into()),
        }
    }
}

impl Receipt for RabbitReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        let (channel, tag) = (&self.link.channel, self.message.delivery_tag);
        Ok(channel.basic_ack(tag, Default::default()).await?)
    }

    async fn dead_letter(
        &self,
        delivery: &Delivery,
        headers: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let queue = &self.link.settings.dead_letter_queue;
        self.copy_to(queue, &delivery.payload, headers).await
    }

    /// A message that is processed alone is kept after a disconnect. The consumer connects again
    /// only when it is done, so its count stands still in an outage. The redelivery is a duplicate.
    fn is_revoked(&self) -> bool {
        self.standing.window > 1 && !self.link.channel.status().connected()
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
        let copy = self.copy_to(&self.link.settings.queue, &delivery.payload, headers);
        self.standing.is_suspect && self.link.channel.status().connected() && copy.await.is_ok()
    }
}
