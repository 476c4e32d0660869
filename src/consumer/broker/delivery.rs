//! A message as a handler sees it, whichever broker has delivered it.

use chrono::{DateTime, Utc};

/// A message as a broker delivered it. It is the same type for every broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The id that the consumer's [`IdSource`](super::IdSource) has found. Empty until then.
    pub id: String,
    /// The routing key, the topic or the subject.
    pub topic: String,
    /// The key of a Kafka record, or else that of [`ordered_by`](super::Consumer::ordered_by).
    pub key: Option<Vec<u8>>,
    /// The content. It is empty for a tombstone of Kafka.
    pub payload: Vec<u8>,
    /// All headers. [`Delivery::header`] finds one as text.
    pub headers: Vec<(String, Vec<u8>)>,
    /// The broker's timestamp. RabbitMQ has one only if the producer has set it.
    pub timestamp: Option<DateTime<Utc>>,
    /// 1 at first, and one more after each failure or postponement by the handler. Outages do not
    /// count. It begins again at 1 if the broker delivers the message again.
    pub attempt: u32,
    /// The broker's own property for an id: `message-id` of AMQP, or `Nats-Msg-Id`. Kafka has none.
    pub id_property: Option<String>,
    /// The place of the message in the broker's log: `kafka:TOPIC:PARTITION:OFFSET` or
    /// `nats:STREAM@CREATED:SEQUENCE`. RabbitMQ has none.
    pub position: Option<String>,
}

impl Delivery {
    /// The first attempt at a message without headers.
    pub fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            topic: topic.into(),
            payload: payload.into(),
            attempt: 1,
            ..Self::default()
        }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// The last header of this name. `None` if it is missing or not UTF-8.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let (_, value) = self.headers.iter().rfind(|(header, _)| header == name)?;
        str::from_utf8(value).ok()
    }
}
