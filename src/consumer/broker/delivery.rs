//! A message as a handler sees it, whichever broker has delivered it.

use chrono::{DateTime, Utc};

use crate::consumer::MessageId;

/// A message whose id has not yet been determined. It is a [`Delivery`] whose field `id` is `()`. A
/// [`Source`](super::Source) produces it, and an [`IdSource`](super::IdSource) finds the id in it.
pub type RawDelivery = Delivery<()>;

/// A message as it is passed to a handler. The type is the same for every broker.
///
/// # Examples
/// A test that calls a handler directly can build its own delivery:
/// ```
/// use inboxd::consumer::{MessageId, broker::Delivery};
///
/// let delivery: Delivery = Delivery::new("orders", r#"{"cents": 990}"#)
///     .with_header("tenant", "7")
///     .with_id(MessageId::new("order-1")?);
/// assert_eq!(delivery.id.as_str(), "order-1");
/// # Ok::<(), inboxd::consumer::InvalidId>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery<Id = MessageId> {
    /// The [`MessageId`] that the consumer's [`IdSource`](super::IdSource) found in the message.
    pub id: Id,
    /// The RabbitMQ routing key, the Kafka topic or the NATS subject.
    pub topic: String,
    /// The key of the Kafka record. If the message has no such key, this is the ordering key from
    /// [`Consumer::ordered_by`](super::Consumer::ordered_by), if there is one.
    pub key: Option<Vec<u8>>,
    /// The body of the message. It is empty for a [tombstone](Delivery::is_tombstone).
    pub payload: Vec<u8>,
    /// Whether the message is a Kafka record whose value is null, which deletes its key from a
    /// compacted topic. It is false for an empty value, and always on other brokers.
    pub is_tombstone: bool,
    /// The headers of the message, as pairs of a name and a value in bytes. Use
    /// [`Delivery::header`] to read a header as text.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The timestamp that the broker reports for the message. On RabbitMQ, it is `None` unless the
    /// producer has set it.
    pub timestamp: Option<DateTime<Utc>>,
    /// The number of this attempt to process the message, starting at 1. It increases when the
    /// handler fails or postpones this message, and not a whole batch. It does not increase for a
    /// failure during a database outage, or for one that a [pause](super#if-every-message-fails)
    /// does not count. It can start again at 1 if the broker redelivers the message.
    pub attempt: u32,
    /// The id from the `message-id` property on RabbitMQ, or from the `Nats-Msg-Id` header on NATS.
    /// It is `None` if that value is missing or is not a valid id, and always on Kafka.
    pub id_property: Option<MessageId>,
    /// The position of the message in the broker's log. Its format depends on the broker:
    ///
    /// - On Kafka, it is `kafka:TOPIC@TIME:PARTITION:OFFSET`, where `TIME` is the record's
    ///   timestamp as Unix time in milliseconds. `@TIME` is missing if the record has no timestamp,
    ///   or is a dead letter of inboxd 0.8. [`Delivery::kafka_partition`] and
    ///   [`Delivery::kafka_offset`] return the last two numbers.
    /// - On NATS, it is `nats:STREAM@TIME:SEQUENCE`, where `TIME` is the Unix time in nanoseconds
    ///   at which the server stored the message.
    /// - On RabbitMQ, it is `None`.
    pub position: Option<String>,
}

impl RawDelivery {
    /// Creates a delivery without an id and without headers, with `attempt` set to 1.
    pub fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            id: (),
            topic: topic.into(),
            key: None,
            payload: payload.into(),
            is_tombstone: false,
            headers: Vec::new(),
            timestamp: None,
            attempt: 1,
            id_property: None,
            position: None,
        }
    }

    /// Sets the id of the delivery, so that the delivery can be passed to a handler.
    #[must_use]
    pub fn with_id(self, id: MessageId) -> Delivery {
        self.replace_id(id)
    }
}

impl<Id> Delivery<Id> {
    /// Adds a header to the delivery.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Returns the value of the last header that is named `name`, or `None` if there is no such
    /// header or its value is not valid UTF-8. Header names are case-sensitive, so `event-id` does
    /// not match `Event-Id`.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(header, _)| header == name)?;
        str::from_utf8(value).ok()
    }

    /// Returns the number of the record's Kafka partition, starting at 0, or `None` if the message
    /// is not from Kafka. It is read from [`Delivery::position`], so a replayed dead letter has the
    /// partition of the original record.
    ///
    /// # Examples
    /// ```
    /// let mut delivery = inboxd::consumer::broker::Delivery::new("orders", "");
    /// assert_eq!(delivery.kafka_partition(), None);
    ///
    /// delivery.position = Some("kafka:orders@1798588800000:2:1500".into());
    /// assert_eq!(delivery.kafka_partition(), Some(2));
    /// assert_eq!(delivery.kafka_offset(), Some(1500));
    /// ```
    #[must_use]
    pub fn kafka_partition(&self) -> Option<i32> {
        self.kafka_position().map(|(partition, _)| partition)
    }

    /// Returns the record's offset in its [Kafka partition](Delivery::kafka_partition), or `None`
    /// if the message is not from Kafka. A replayed dead letter has the offset of the original
    /// record.
    #[must_use]
    pub fn kafka_offset(&self) -> Option<i64> {
        self.kafka_position().map(|(_, offset)| offset)
    }

    fn kafka_position(&self) -> Option<(i32, i64)> {
        let position = self.position.as_deref()?.strip_prefix("kafka:")?;
        let (rest, offset) = position.rsplit_once(':')?;
        let (_topic, partition) = rest.rsplit_once(':')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    }

    pub(crate) fn into_raw(self) -> RawDelivery {
        self.replace_id(())
    }

    fn replace_id<NewId>(self, id: NewId) -> Delivery<NewId> {
        Delivery {
            id,
            topic: self.topic,
            key: self.key,
            payload: self.payload,
            is_tombstone: self.is_tombstone,
            headers: self.headers,
            timestamp: self.timestamp,
            attempt: self.attempt,
            id_property: self.id_property,
            position: self.position,
        }
    }
}
