//! Consumes from RabbitMQ (AMQP 0-9-1). Closing the connection requeues unacknowledged messages.

use std::sync::Arc;

use chrono::DateTime;
use futures_util::StreamExt;
use lapin::{
    BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ErrorKind,
    message::Delivery as AmqpMessage,
    options::{BasicPublishOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable, ShortString},
    uri::AMQPUri,
};

use super::{BoxError, Delivery, Demand, Receipt, Source, SourceError};

const SUCCESS: u16 = 200;
const ACCESS_REFUSED: u16 = 403;
const NOT_FOUND: u16 = 404;
const NOT_ALLOWED: u16 = 530;

/// A queue of RabbitMQ.
///
/// RabbitMQ spreads messages over the consumers of a queue without regard to keys. To keep their
/// [order](super::Consumer::ordered_by) with several processes, also during a deployment, declare
/// the queue with `x-single-active-consumer`.
///
/// RabbitMQ requeues all messages if one is unacknowledged for longer than `consumer_timeout`, 30
/// minutes by default. Such requeues and restarts count towards a quorum queue's `delivery-limit`,
/// so give that queue a dead-letter exchange or no limit.
///
/// Handlers see numbers in headers as text, and nested headers under names such as
/// `x-death.0.queue`. The properties `content-type`, `content-encoding`, `correlation-id`,
/// `reply-to`, `type` and `app-id` appear as headers too.
pub struct RabbitSource {
    uri: String,
    queue: String,
    dead_letter_queue: String,
    open: Option<(Arc<Link>, lapin::Consumer)>,
}

struct Link {
    connection: Connection,
    channel: Channel,
    dead_letter_queue: ShortString,
    uri: AMQPUri,
    /// A separate connection for dead letters. When RabbitMQ is short of memory it blocks
    /// connections that publish, which would also block our acknowledgements.
    publisher: tokio::sync::Mutex<Option<Connection>>,
}

impl Link {
    async fn channel_for_dead_letter(&self) -> lapin::Result<Channel> {
        let mut slot = self.publisher.lock().await;
        let connection = match slot.take().filter(|open| open.status().connected()) {
            Some(open) => open,
            None => Connection::connect_uri(self.uri.clone(), Default::default()).await?,
        };
        slot.insert(connection).create_channel().await
    }
}

/// Acknowledges or dead-letters one RabbitMQ message. The ack uses the channel that delivered it.
pub struct RabbitReceipt {
    message: Box<AmqpMessage>,
    link: Arc<Link>,
}

impl RabbitSource {
    /// An existing queue of the broker at `uri`, such as `amqp://user:password@host:5672/%2f`.
    /// Messages that cannot be processed go to `dead_letter_queue`, which must exist as well.
    pub fn new(
        uri: impl Into<String>,
        queue: impl Into<String>,
        dead_letter_queue: impl Into<String>,
    ) -> Self {
        Self {
            uri: uri.into(),
            queue: queue.into(),
            dead_letter_queue: dead_letter_queue.into(),
            open: None,
        }
    }

    fn settings(&self) -> Result<(AMQPUri, ShortString, ShortString), BoxError> {
        if self.queue == self.dead_letter_queue {
            return Err(format!("dead letters need another queue than {:?}", self.queue).into());
        }
        // Discard the URI parser's error, because it may quote the password.
        let invalid = |_| "the URI is not valid; write amqp://user:password@host:5672/%2f";
        Ok((
            self.uri.parse().map_err(invalid)?,
            ShortString::try_new(&self.queue)?,
            ShortString::try_new(&self.dead_letter_queue)?,
        ))
    }

    async fn disconnect(&mut self) {
        if let Some((link, _consumer)) = self.open.take() {
            // Do not cancel first, or the next consumer would overtake our unacked messages.
            let _ = link.channel.close(SUCCESS, "".into()).await;
            let _ = link.connection.close(SUCCESS, "".into()).await;
        }
    }
}

impl Source for RabbitSource {
    const SYSTEM: &'static str = "rabbitmq";

    type Receipt = RabbitReceipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        self.disconnect().await;
        let (uri, queue, dead_letter_queue) = self.settings().map_err(SourceError::Permanent)?;
        let open = async {
            let name = format!("inboxd {queue}");
            let properties = ConnectionProperties::default().with_connection_name(name.into());
            let connection = Connection::connect_uri(uri.clone(), properties).await?;
            let channel = connection.create_channel().await?;
            let only_check = QueueDeclareOptions {
                passive: true,
                ..Default::default()
            };
            channel
                .queue_declare(dead_letter_queue.clone(), only_check, FieldTable::default())
                .await?;
            let prefetch = u16::try_from(demand.prefetch).unwrap_or(u16::MAX);
            channel.basic_qos(prefetch, Default::default()).await?;
            let consumer = channel
                .basic_consume(queue, "".into(), Default::default(), FieldTable::default())
                .await?;
            let link = Link {
                connection,
                channel,
                dead_letter_queue,
                uri,
                publisher: Default::default(),
            };
            Ok((Arc::new(link), consumer))
        };
        self.open = Some(open.await.map_err(classify)?);
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<(Delivery, RabbitReceipt)>, SourceError> {
        let (link, consumer) = self.open.as_mut().ok_or("not connected")?;
        let mut message = Box::new(consumer.next().await.ok_or("the queue was closed")??);
        let link = Arc::clone(link);
        Ok(Some((
            delivery(&mut message),
            RabbitReceipt { message, link },
        )))
    }

    async fn close(mut self) {
        self.disconnect().await;
    }
}

fn classify(error: lapin::Error) -> SourceError {
    let is_permanent = match error.kind() {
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
    };
    match is_permanent {
        true => SourceError::Permanent(error.into()),
        false => error.into(),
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
        // Use a new channel each time, because RabbitMQ closes it if it refuses the dead letter.
        let channel = self.link.channel_for_dead_letter().await?;
        channel.confirm_select(Default::default()).await?;
        let options = BasicPublishOptions {
            mandatory: true,
            ..Default::default()
        };
        let properties = dead_letter_properties(&self.message.properties, headers);
        let (queue, payload) = (&self.link.dead_letter_queue, &delivery.payload);
        let publish = channel.basic_publish("".into(), queue.clone(), options, payload, properties);
        let confirmation = publish.await?.await?;
        channel.close(SUCCESS, "".into()).await?;
        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_)) => Err(format!("there is no queue {queue}").into()),
            _ => Err("the broker did not store the message".into()),
        }
    }

    fn is_revoked(&self) -> bool {
        !self.link.channel.status().connected()
    }
}

fn delivery(message: &mut AmqpMessage) -> Delivery {
    let properties = &message.properties;
    let mut headers = Vec::new();
    for (name, value) in [
        ("content-type", properties.content_type()),
        ("content-encoding", properties.content_encoding()),
        ("correlation-id", properties.correlation_id()),
        ("reply-to", properties.reply_to()),
        ("type", properties.kind()),
        ("app-id", properties.app_id()),
    ] {
        headers.extend(value.iter().map(|text| (name.into(), text.as_str().into())));
    }
    for (name, value) in properties.headers().iter().flat_map(FieldTable::inner) {
        flatten(name.to_string(), value, &mut headers);
    }
    // Without a routing key, as with a fanout exchange, the exchange's name serves as the topic.
    let topic = match message.routing_key.as_str() {
        "" => message.exchange.as_str(),
        routing_key => routing_key,
    };
    let time = |seconds: u64| DateTime::from_timestamp(seconds.try_into().ok()?, 0);
    Delivery {
        headers,
        timestamp: properties.timestamp().and_then(time),
        id_property: properties.message_id().as_ref().map(ToString::to_string),
        ..Delivery::new(topic, std::mem::take(&mut message.data))
    }
}

fn flatten(name: String, value: &AMQPValue, headers: &mut Vec<(String, Vec<u8>)>) {
    let text = match value {
        AMQPValue::LongString(text) => return headers.push((name, text.as_bytes().to_vec())),
        AMQPValue::ByteArray(bytes) => return headers.push((name, bytes.as_slice().to_vec())),
        AMQPValue::FieldArray(array) => {
            let items = array.as_slice().iter().enumerate();
            return items.for_each(|(n, item)| flatten(format!("{name}.{n}"), item, headers));
        }
        AMQPValue::FieldTable(table) => {
            let items = table.inner().iter();
            return items.for_each(|(key, item)| flatten(format!("{name}.{key}"), item, headers));
        }
        AMQPValue::ShortString(value) => value.to_string(),
        AMQPValue::Boolean(value) => value.to_string(),
        AMQPValue::ShortShortInt(value) => value.to_string(),
        AMQPValue::ShortShortUInt(value) => value.to_string(),
        AMQPValue::ShortInt(value) => value.to_string(),
        AMQPValue::ShortUInt(value) => value.to_string(),
        AMQPValue::LongInt(value) => value.to_string(),
        AMQPValue::LongUInt(value) => value.to_string(),
        AMQPValue::LongLongInt(value) => value.to_string(),
        AMQPValue::Float(value) => value.to_string(),
        AMQPValue::Double(value) => value.to_string(),
        AMQPValue::Timestamp(value) => value.to_string(),
        AMQPValue::DecimalValue(decimal) => format!("{}e-{}", decimal.value, decimal.scale),
        AMQPValue::Void => String::new(),
    };
    headers.push((name, text.into()));
}

/// Copies a message's properties for its dead letter, except `expiration` (the copy would expire),
/// `user-id` (RabbitMQ would refuse it), and `CC` and `BCC` (they would route it to other queues).
fn dead_letter_properties(own: &BasicProperties, further: &[(&str, String)]) -> BasicProperties {
    let mut headers = own.headers().clone().unwrap_or_default().inner().clone();
    headers.retain(|name, _| !["CC", "BCC"].contains(&name.as_str()));
    for (name, value) in further {
        headers.insert((*name).into(), AMQPValue::LongString(value.as_str().into()));
    }
    let persistent = 2;
    let mut properties = BasicProperties::default()
        .with_headers(headers.into())
        .with_delivery_mode(persistent);
    let copies = [
        (
            own.content_type(),
            BasicProperties::with_content_type as fn(_, _) -> _,
        ),
        (
            own.content_encoding(),
            BasicProperties::with_content_encoding,
        ),
        (own.correlation_id(), BasicProperties::with_correlation_id),
        (own.reply_to(), BasicProperties::with_reply_to),
        (own.message_id(), BasicProperties::with_message_id),
        (own.kind(), BasicProperties::with_type),
        (own.app_id(), BasicProperties::with_app_id),
    ];
    for (value, set) in copies {
        if let Some(value) = value {
            properties = set(properties, value.clone());
        }
    }
    match own.timestamp() {
        Some(timestamp) => properties.with_timestamp(*timestamp),
        None => properties,
    }
}
