//! RabbitMQ over AMQP 0-9-1.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use lapin::{
    BasicProperties, Confirmation, Connection, ConnectionProperties,
    message::Delivery as Inner,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions,
    },
    types::{AMQPValue, FieldTable},
};

use super::{BoxError, Delivery, REASON_HEADER, Receipt, Source};

/// The longest wait for a connection. Without it, the client waits for ever for a broker that does
/// not answer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A queue of RabbitMQ.
///
/// The broker closes the channel of a consumer that works on a delivery for longer than its
/// `consumer_timeout`, 30 minutes by default, and delivers the message again. Keep
/// [`Consumer::with_timeout`](super::Consumer::with_timeout) below it.
pub struct RabbitSource {
    uri: String,
    queue: String,
    dead_letter_queue: String,
    open: Option<(Arc<Connection>, lapin::Consumer)>,
}

/// The right to acknowledge a delivery on the channel that brought it.
pub struct RabbitReceipt {
    inner: Inner,
    connection: Arc<Connection>,
    dead_letter_queue: String,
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

    async fn connect(
        &self,
        prefetch: usize,
    ) -> Result<(Arc<Connection>, lapin::Consumer), BoxError> {
        let name = format!("inboxd {}", self.queue);
        let properties = ConnectionProperties::default().with_connection_name(name.into());
        let connection = Connection::connect(&self.uri, properties).await?;
        let channel = connection.create_channel().await?;
        let prefetch = u16::try_from(prefetch).unwrap_or(u16::MAX);
        channel
            .basic_qos(prefetch, BasicQosOptions::default())
            .await?;
        let options = BasicConsumeOptions::default();
        let consumer = channel.basic_consume(
            self.queue.as_str().into(),
            "".into(),
            options,
            FieldTable::default(),
        );
        Ok((Arc::new(connection), consumer.await?))
    }
}

impl Source for RabbitSource {
    type Receipt = RabbitReceipt;

    async fn next(
        &mut self,
        concurrency: usize,
    ) -> Result<Option<(Delivery, RabbitReceipt)>, BoxError> {
        let open = match self.open.take() {
            Some(open) => open,
            None => tokio::time::timeout(CONNECT_TIMEOUT, self.connect(concurrency)).await??,
        };
        let (connection, consumer) = self.open.insert(open);
        let mut inner = match consumer.next().await {
            Some(Ok(delivery)) => delivery,
            lost => {
                // The next call connects again.
                self.open = None;
                return Err(lost
                    .and_then(Result::err)
                    .map_or("the queue was closed".into(), Into::into));
            }
        };
        let payload = std::mem::take(&mut inner.data);
        let delivery = delivery(&inner, payload);
        let receipt = RabbitReceipt {
            inner,
            connection: Arc::clone(connection),
            dead_letter_queue: self.dead_letter_queue.clone(),
        };
        Ok(Some((delivery, receipt)))
    }

    async fn close(self) {
        if let Some((connection, _)) = self.open {
            // Unacknowledged messages return to the queue in any case.
            let _ = connection.close(200, "".into()).await;
        }
    }
}

impl Receipt for RabbitReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        match self.inner.acker.ack(BasicAckOptions::default()).await? {
            true => Ok(()),
            false => Err("the channel of the delivery is closed".into()),
        }
    }

    async fn dead_letter(&self, delivery: &Delivery, reason: &str) -> Result<(), BoxError> {
        if !self.connection.status().connected() {
            // The broker delivers the message again. The acknowledgement will fail, which ends this
            // delivery.
            return Ok(());
        }
        // A channel of its own, because the broker closes it if the queue does not exist.
        let channel = self.connection.create_channel().await?;
        channel
            .confirm_select(ConfirmSelectOptions::default())
            .await?;
        let options = BasicPublishOptions {
            mandatory: true,
            ..Default::default()
        };
        let properties = dead_letter_properties(&self.inner.properties, reason);
        let queue = self.dead_letter_queue.as_str();
        let publish = channel.basic_publish(
            "".into(),
            queue.into(),
            options,
            &delivery.payload,
            properties,
        );
        let confirmation = publish.await?.await?;
        channel.close(200, "".into()).await?;
        match confirmation {
            Confirmation::Ack(None) => Ok(()),
            Confirmation::Ack(Some(_)) => Err(format!("there is no queue {queue:?}").into()),
            _ => Err("the broker did not store the message".into()),
        }
    }
}

fn delivery(inner: &Inner, payload: Vec<u8>) -> Delivery {
    let headers = inner
        .properties
        .headers()
        .iter()
        .flat_map(FieldTable::inner);
    let text = |value: &AMQPValue| match value {
        AMQPValue::LongString(text) => String::from_utf8(text.as_bytes().to_vec()).ok(),
        AMQPValue::ShortString(text) => Some(text.to_string()),
        _ => None,
    };
    Delivery {
        // A fanout exchange needs no routing key.
        topic: match inner.routing_key.as_str() {
            "" => inner.exchange.to_string(),
            routing_key => routing_key.to_owned(),
        },
        payload,
        headers: headers
            .filter_map(|(name, value)| Some((name.to_string(), text(value)?)))
            .collect(),
        id_property: inner
            .properties
            .message_id()
            .as_ref()
            .map(ToString::to_string),
        position: None,
    }
}

/// The properties of the message and the reason. Without its expiration, after which the copy would
/// be lost, and its user, who is not the one that publishes the copy.
fn dead_letter_properties(own: &BasicProperties, reason: &str) -> BasicProperties {
    let mut headers = own.headers().clone().unwrap_or_default();
    headers.insert(REASON_HEADER.into(), AMQPValue::LongString(reason.into()));
    let persistent = 2;
    let mut properties = BasicProperties::default()
        .with_headers(headers)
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
