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
pub struct IdSource(Arc<Find>);

impl IdSource {
    /// Takes the message id from a header that the producer sets.
    pub fn header(name: impl Into<String>) -> Self {
        let name = name.into();
        Self::custom(move |delivery| MessageId::new(delivery.header(&name)?).ok())
    }

    /// Takes the message id from AMQP's `message-id` property or the `Nats-Msg-Id` header.
    #[must_use]
    pub fn property() -> Self {
        Self::custom(|delivery| delivery.id_property.clone())
    }

    /// Uses the message's position in the Kafka or JetStream log as its id.
    ///
    /// This detects redeliveries by the broker, but not a message that the producer sent twice. If
    /// a Kafka topic is deleted and created again, its offsets repeat, and new messages are skipped
    /// as duplicates.
    #[must_use]
    pub fn position() -> Self {
        Self::custom(|delivery| MessageId::new(delivery.position.as_deref()?).ok())
    }

    /// Gets the message id from a function, which must return the same id for every delivery of a
    /// message. If the function panics, that message has no id.
    pub fn custom(
        find: impl Fn(&RawDelivery) -> Option<MessageId> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(find))
    }

    /// Falls back to `other` for messages in which this source finds no id.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self::custom(move |delivery| self.find(delivery).or_else(|| other.find(delivery)))
    }

    /// Returns the message id of a delivery, or `None` if the id is missing or invalid.
    #[must_use]
    pub fn find(&self, delivery: &RawDelivery) -> Option<MessageId> {
        (self.0)(delivery)
    }
}

impl fmt::Debug for IdSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdSource")
    }
}
