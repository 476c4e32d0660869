//! Consumers for RabbitMQ, Kafka and NATS JetStream. They differ in their [`Source`] only.
//!
//! [`Consumer`] applies the same rules to every delivery:
//!
//! 1. A message is acknowledged only after its work is committed, or if it is a duplicate.
//! 2. A message that cannot be processed yet stays with this consumer, which tries again after a
//!    growing, random pause. It is not returned to the broker, so it uses up no delivery limit.
//! 3. A message without an id, one that is too old, and one whose handler failed in every attempt
//!    are sent to the source's dead-letter queue with the reason, and acknowledged after the broker
//!    confirmed that.
//! 4. While the database is away, or no message can be inserted, nothing counts as a failed
//!    attempt. The consumer takes no further deliveries once it holds as many as it may work on.
//! 5. An acknowledgement that gets lost does no harm: the next delivery is a duplicate.

mod consumer;
mod id_source;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;

use std::time::Duration;

pub use consumer::Consumer;
pub use id_source::IdSource;
#[cfg(feature = "kafka")]
pub use kafka::KafkaSource;
#[cfg(feature = "nats")]
pub use nats::NatsSource;
#[cfg(feature = "rabbitmq")]
pub use rabbitmq::RabbitSource;

use super::BoxError;

/// The header of a dead letter that contains the reason.
pub const REASON_HEADER: &str = "inboxd-reason";

/// A message as a broker delivered it. It is the same type for every broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The routing key, the topic or the subject.
    pub topic: String,
    /// The content.
    pub payload: Vec<u8>,
    /// The headers that are text.
    pub headers: Vec<(String, String)>,
    /// The broker's own property for an id: `message-id` of AMQP, or `Nats-Msg-Id`. Kafka has none.
    pub id_property: Option<String>,
    /// The place of the message in the broker's log, which is the same for every delivery. RabbitMQ
    /// has none.
    pub position: Option<String>,
}

impl Delivery {
    /// The last header of this name.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        let header = self.headers.iter().rev().find(|(header, _)| header == name);
        header.map(|(_, value)| value.as_str())
    }
}

/// Where deliveries come from. Implement it to consume from another broker.
pub trait Source: Send {
    /// Settles a delivery with the broker.
    type Receipt: Receipt;

    /// Waits for the next delivery, and connects first if necessary. `None` ends the consumer.
    ///
    /// `concurrency` is the number of deliveries that the consumer works on at the same time.
    ///
    /// # Errors
    /// If the broker is away or refuses. The consumer calls again after a pause.
    fn next(
        &mut self,
        concurrency: usize,
    ) -> impl Future<Output = Result<Option<(Delivery, Self::Receipt)>, BoxError>> + Send;

    /// Returns everything to the broker. Deliveries whose receipt was dropped are delivered again.
    fn close(self) -> impl Future<Output = ()> + Send
    where
        Self: Sized,
    {
        async {}
    }
}

/// The right to settle one delivery, once. If it is dropped, the broker delivers the message again.
pub trait Receipt: Send + Sync {
    /// Reports that the message must not be delivered again.
    ///
    /// # Errors
    /// If the broker may not know it. It will deliver the message again, as a duplicate.
    fn ack(self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Copies the message to the dead-letter queue, with the reason in [`REASON_HEADER`]. It is
    /// acknowledged afterwards.
    ///
    /// # Errors
    /// If the broker did not confirm that it stored the copy.
    fn dead_letter(
        &self,
        delivery: &Delivery,
        reason: &str,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// How often the broker expects to hear that the delivery is still worked on. `None` if it does
    /// not.
    fn progress_interval(&self) -> Option<Duration> {
        None
    }

    /// Reports that the delivery is still worked on.
    fn report_progress(&self) -> impl Future<Output = ()> + Send {
        async {}
    }
}
