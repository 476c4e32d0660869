//! A message as a handler sees it, whichever broker has delivered it.

use chrono::{DateTime, Utc};

/// A message as a broker delivered it. It is the same type for every broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delivery {
    /// The message id that the consumer's [`IdSource`](super::IdSource) has extracted. A test that
    /// calls a handler directly sets this field itself.
    pub id: String,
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
    /// message, but not in an outage. It restarts at 1 if the broker redelivers the message.
    pub attempt: u32,
    /// The id from AMQP's `message-id` property or the `Nats-Msg-Id` header. `None` for Kafka.
    pub id_property: Option<String>,
    /// The place of the message in the broker's log: `kafka:TOPIC:PARTITION:OFFSET` or
    /// `nats:STREAM@CREATED:SEQUENCE`. RabbitMQ has none.
    pub position: Option<String>,
}

impl Delivery {
    /// Creates a delivery without headers, with `attempt` set to 1.
    pub fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            topic: topic.into(),
            payload: payload.into(),
            attempt: 1,
            ..Self::default()
        }
    }

    /// Adds a header to the delivery.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Returns the last header with this name, or `None` if it is missing or not UTF-8.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(header, _)| header == name)?;
        str::from_utf8(value).ok()
    }
}
