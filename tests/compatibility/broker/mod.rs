//! The consumers for real brokers. `conformance` and `storm` hold for all of them, and each
//! broker's module has the cases of its own. It needs only the feature of that broker.

mod backlog;
#[macro_use]
mod conformance;
mod examples;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(feature = "kafka")]
mod replay;
mod round_trips;
mod storm;
mod throughput;

use crate::support::broker::*;

/// A broker with the queues [`QUEUE`] and [`DEAD_LETTERS`].
trait Broker {
    type Source: Source + 'static;

    /// Whether the header `key` becomes the broker's own key.
    const HAS_KEYS: bool = false;

    /// Sends messages to [`QUEUE`], in their order.
    async fn publish(&self, messages: &[RawDelivery]);

    /// Sends a message to [`QUEUE`] that has the id "latin" and a header or property in Latin-1.
    /// Returns how an error names it, or `None` if the broker's client can parse it.
    async fn publish_latin_1(&self) -> Option<&'static str> {
        let message = message("latin", "sound").with_header("city", b"K\xf6ln".to_vec());
        self.publish(&[message]).await;
        None
    }

    /// Removes that message, as the error tells the operator to.
    async fn remove_latin_1(&self) {}

    async fn source_of(&self, queue: &str, dead_letters: &str) -> Self::Source;

    /// Messages of [`QUEUE`] that are not acknowledged. RabbitMQ omits those that a consumer holds.
    async fn unacknowledged(&self) -> u64;

    /// Cuts the connections of all sources, or allows them again.
    fn set_reachable(&self, is_reachable: bool);

    /// Consumes [`QUEUE`] with the broker's client, as one would without this library.
    async fn consume_by_hand(&self, by_hand: throughput::ByHand<'_>);

    async fn source(&self) -> Self::Source {
        self.source_of(QUEUE, DEAD_LETTERS).await
    }

    async fn drained(&self) {
        let is_drained = async || (self.unacknowledged().await == 0).then_some(());
        eventually("all acknowledgements", is_drained).await;
    }

    /// Leaves [`QUEUE`] empty, after a consumer has acknowledged everything and stopped.
    async fn clear(&self) {
        self.drained().await;
    }

    fn ordered(&self, consumer: Consumer) -> Consumer {
        if Self::HAS_KEYS {
            consumer
        } else {
            consumer.ordered_by(key)
        }
    }
}

/// Runs the consumer for two minutes, in which its status must not change from `Working`.
#[cfg(any(feature = "nats", feature = "rabbitmq"))]
async fn stays_working(consumer: Consumer, source: impl Source) {
    let health = consumer.health();
    let watch = never_pauses(&health, Duration::from_secs(120));
    consumer.run(source, watch, work).await.unwrap();
}

fn set_reachable(proxy: &Proxy, is_reachable: bool) {
    if is_reachable {
        proxy.restore()
    } else {
        proxy.cut()
    }
}
