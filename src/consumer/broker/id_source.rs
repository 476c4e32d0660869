//! Where the id of a message is found. The consumer does not guess it.

use std::{fmt, sync::Arc};

use super::Delivery;
use crate::consumer::MessageId;

type Find = dyn Fn(&Delivery) -> Option<MessageId> + Send + Sync;

/// Finds the id of a delivered message. A message without one is dead-lettered.
///
/// # Examples
/// ```
/// use inboxd::consumer::{MessageId, broker::{Delivery, IdSource}};
///
/// // Messages of older producers have an order number only.
/// let source = IdSource::header("event-id").or(IdSource::custom(|delivery| {
///     MessageId::new(delivery.header("order-number")?).ok()
/// }));
/// let delivery = Delivery::new("orders", "").with_header("order-number", "7");
/// assert_eq!(source.find(&delivery), MessageId::new("7").ok());
/// ```
#[derive(Clone)]
pub struct IdSource(Arc<Find>);

impl IdSource {
    /// A header that the producer sets.
    pub fn header(name: impl Into<String>) -> Self {
        let name = name.into();
        Self::custom(move |delivery| MessageId::new(delivery.header(&name)?).ok())
    }

    /// The broker's own property for an id: `message-id` of AMQP, or `Nats-Msg-Id`.
    #[must_use]
    pub fn property() -> Self {
        Self::custom(|delivery| MessageId::new(delivery.id_property.as_deref()?).ok())
    }

    /// The place of the message in the log of Kafka or JetStream.
    ///
    /// It recognises what the broker delivers again, but not what the producer sent twice. In
    /// Kafka, the messages of a topic that was deleted and created again have the ids of the old
    /// ones, and are skipped.
    #[must_use]
    pub fn position() -> Self {
        Self::custom(|delivery| MessageId::new(delivery.position.as_deref()?).ok())
    }

    /// A function, which must find the same id in each delivery of a message. If it panics, that
    /// message is dead-lettered.
    pub fn custom(find: impl Fn(&Delivery) -> Option<MessageId> + Send + Sync + 'static) -> Self {
        Self(Arc::new(find))
    }

    /// Another source for messages without an id in this one.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self::custom(move |delivery| self.find(delivery).or_else(|| other.find(delivery)))
    }

    /// The id of a delivery. `None` if it has no id, or an invalid one.
    #[must_use]
    pub fn find(&self, delivery: &Delivery) -> Option<MessageId> {
        (self.0)(delivery)
    }
}

impl fmt::Debug for IdSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdSource")
    }
}
