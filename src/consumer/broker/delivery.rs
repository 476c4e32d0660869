//! A message as a handler sees it, whichever broker has delivered it.

use chrono::{DateTime, Utc};

use crate::consumer::MessageId;

/// A message whose id has not been found yet. A [`Source`](super::Source) delivers it, and an
/// [`IdSource`](super::IdSource) reads it. It has the fields and methods of a [`Delivery`].
pub type RawDelivery = Delivery<()>;

/// A message as a handler gets it. It is the same type for every broker.
///
/// # Examples
/// A test that calls a handler directly builds one itself.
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
    /// The [`MessageId`] that the consumer's [`IdSource`](super::IdSource) has found.
    pub id: Id,
    /// The RabbitMQ routing key, the Kafka topic or the NATS subject.
    pub topic: String,
    /// The Kafka record key, or else the key from [`ordered_by`](super::Consumer::ordered_by).
    pub key: Option<Vec<u8>>,
    /// The body of the message. It is empty for a Kafka tombstone.
    pub payload: Vec<u8>,
    /// The headers of the message. [`Delivery::header`] looks one up as text.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The broker's timestamp. RabbitMQ has one only if the producer has set it.
    pub timestamp: Option<DateTime<Utc>>,
    /// The number of this attempt, from 1. It grows when the handler fails or postpones the
    /// message, but not in an outage or while every message fails. It restarts at 1 if the broker
    /// redelivers the message.
    pub attempt: u32,
    /// The id from AMQP's `message-id` property or the `Nats-Msg-Id` header, if it is a valid id.
    /// `None` for Kafka.
    pub id_property: Option<MessageId>,
    /// The place of the message in the broker's log: `kafka:TOPIC:PARTITION:OFFSET` or
    /// `nats:STREAM@TIME:SEQUENCE`, where `TIME` is the Unix time in nanoseconds at which the
    /// server stored the message. RabbitMQ has none.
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
            headers: Vec::new(),
            timestamp: None,
            attempt: 1,
            id_property: None,
            position: None,
        }
    }

    /// Gives the delivery its id, so that it can be passed to a handler.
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

    /// Returns the last header with this name, or `None` if it is missing or not UTF-8. The name is
    /// case-sensitive: `event-id` does not match `Event-Id`.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(header, _)| header == name)?;
        str::from_utf8(value).ok()
    }

    pub(super) fn into_raw(self) -> RawDelivery {
        self.replace_id(())
    }

    fn replace_id<NewId>(self, id: NewId) -> Delivery<NewId> {
        Delivery {
            id,
            topic: self.topic,
            key: self.key,
            payload: self.payload,
            headers: self.headers,
            timestamp: self.timestamp,
            attempt: self.attempt,
            id_property: self.id_property,
            position: self.position,
        }
    }
}
