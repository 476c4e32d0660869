//! Extracts the id from a delivered message. The user chooses the source: there is no default.

use std::{fmt, sync::Arc};

use crate::consumer::{MessageId, broker::delivery::RawDelivery};

type Find = dyn Fn(&RawDelivery) -> Option<MessageId> + Send + Sync;

/// Tells a consumer where to find the id of each message. The inbox uses that id to detect
/// duplicates.
///
/// A message without a valid id is dead-lettered, unless the consumer is
/// [paused](crate::consumer::broker#if-every-message-fails). [`MessageId::new`] describes which ids
/// are valid.
///
/// # Examples
/// ```
/// use inboxd::consumer::{MessageId, broker::{RawDelivery, IdSource}};
///
/// // Messages of older producers have an order number only.
/// let source = IdSource::header("event-id").or(IdSource::custom(|delivery| {
///     MessageId::new(delivery.header("order-number")?).ok()
/// }));
/// let delivery = RawDelivery::new("orders", "").with_header("order-number", "7");
/// assert_eq!(source.find(&delivery), MessageId::new("7").ok());
/// ```
#[derive(Clone)]
pub struct IdSource {
    find: Arc<Find>,
    /// Where the id is looked for, as the error of a message without an id names it.
    place: String,
}

impl IdSource {
    /// Takes the message id from the header `name`, which the producer must set. Header names are
    /// case-sensitive, so `event-id` does not match `Event-Id`.
    pub fn header(name: impl Into<String>) -> Self {
        let name = name.into();
        let place = format!("the header {name:?}");
        Self::custom(move |delivery| MessageId::from_text(delivery.header(&name)?).ok())
            .with_place(place)
    }

    /// Takes the message id from the `message-id` property on RabbitMQ, or from the `Nats-Msg-Id`
    /// header on NATS. Kafka records have no such property.
    #[must_use]
    pub fn property() -> Self {
        Self::custom(|delivery| delivery.id_property.clone())
            .with_place("the property message-id or the header Nats-Msg-Id")
    }

    /// Uses the message's [position](crate::consumer::broker::Delivery::position) in the Kafka
    /// topic or the JetStream stream as its id. RabbitMQ messages have no position.
    ///
    /// Such an id detects a redelivery by the broker, but not a message that the producer has sent
    /// twice. Offsets and sequence numbers repeat if a topic or a stream is created again, so the
    /// position also contains the message's timestamp. If a new topic repeats the timestamps too,
    /// its messages are skipped as duplicates.
    #[must_use]
    pub fn position() -> Self {
        Self::custom(|delivery| MessageId::from_text(delivery.position.as_deref()?).ok())
            .with_place("the message's Kafka or JetStream position")
    }

    /// Takes the message id from the function `find`, which returns `None` if a message has no id.
    /// The function must return the same id for every delivery of a message. If it panics, the
    /// consumer treats the message as having no id.
    pub fn custom(
        find: impl Fn(&RawDelivery) -> Option<MessageId> + Send + Sync + 'static,
    ) -> Self {
        Self {
            find: Arc::new(find),
            place: "the result of IdSource::custom".to_owned(),
        }
    }

    /// Returns an `IdSource` that tries `self` first, and uses `other` if `self` finds no valid id.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        let place = format!("{} or {}", self.place, other.place);
        Self::custom(move |delivery| self.find(delivery).or_else(|| other.find(delivery)))
            .with_place(place)
    }

    /// Returns the message id of a delivery, or `None` if the id is missing or invalid.
    #[must_use]
    pub fn find(&self, delivery: &RawDelivery) -> Option<MessageId> {
        (self.find)(delivery)
    }

    /// The error text for a message in which this source finds no id. It quotes no header value.
    pub(crate) fn missing_id_reason(&self) -> String {
        format!(
            "no valid message id was found in {}; check the consumer's IdSource, or add a \
             fallback with IdSource::or",
            self.place
        )
    }

    fn with_place(mut self, place: impl Into<String>) -> Self {
        self.place = place.into();
        self
    }
}

impl fmt::Debug for IdSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdSource")
    }
}
