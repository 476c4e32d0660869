//! Extracts the id from a delivered message. The user chooses the source: there is no default.

use std::{fmt, sync::Arc};

use super::delivery::RawDelivery;
use crate::consumer::MessageId;

type Find = dyn Fn(&RawDelivery) -> Option<MessageId> + Send + Sync;

/// Finds the id of a delivered message. A message without one is dead-lettered, unless
/// [every message fails](super#if-every-message-fails).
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
    /// Takes the message id from a header that the producer sets. The name is case-sensitive:
    /// `event-id` does not match `Event-Id`.
    pub fn header(name: impl Into<String>) -> Self {
        let name = name.into();
        let place = format!("the header {name:?}");
        Self::custom(move |delivery| MessageId::new(delivery.header(&name)?).ok()).with_place(place)
    }

    /// Takes the message id from AMQP's `message-id` property or the `Nats-Msg-Id` header.
    #[must_use]
    pub fn property() -> Self {
        Self::custom(|delivery| delivery.id_property.clone())
            .with_place("the property message-id or the header Nats-Msg-Id")
    }

    /// Uses the message's position in the Kafka or JetStream log as its id.
    ///
    /// This detects redeliveries by the broker, but not a message that the producer sent twice. If
    /// a Kafka topic is deleted and created again, its offsets repeat, and new messages are skipped
    /// as duplicates. A JetStream stream that is created again gets new ids.
    ///
    /// The ids of JetStream messages have changed in version 0.6. Let a consumer acknowledge all
    /// its messages before you upgrade it from 0.5, or a redelivery can be processed twice.
    #[must_use]
    pub fn position() -> Self {
        Self::custom(|delivery| MessageId::new(delivery.position.as_deref()?).ok())
            .with_place("its position in the broker's log")
    }

    /// Gets the message id from a function, which must return the same id for every delivery of a
    /// message. If the function panics, that message has no id.
    pub fn custom(
        find: impl Fn(&RawDelivery) -> Option<MessageId> + Send + Sync + 'static,
    ) -> Self {
        Self {
            find: Arc::new(find),
            place: "the result of IdSource::custom".to_owned(),
        }
    }

    /// Falls back to `other` for messages in which this source finds no id.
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
    pub(super) fn missing_id_reason(&self) -> String {
        format!(
            "it has no valid id in {}; check the IdSource, or add a fallback with IdSource::or",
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
