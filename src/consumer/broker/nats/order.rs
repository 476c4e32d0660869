//! Keeps JetStream messages in stream order. Before a message is passed on, earlier messages that
//! went to another process or a lost connection are read directly from the stream. Reading one that
//! was already processed is harmless, because the inbox skips duplicates.

use async_nats::jetstream::consumer::{DeliverPolicy, PullConsumer};

use super::{
    pull::{Fetched, Puller},
    stored::StoredMessages,
};
use crate::consumer::broker::source::SourceError;

pub(super) struct Order {
    consumer: PullConsumer,
    stored: StoredMessages,
    /// All messages up to this stream sequence number were passed to the consumer or acknowledged.
    passed_up_to: u64,
    /// The consumer sequence number of the latest delivery. A jump in it reveals missed deliveries.
    latest_consumer_sequence: u64,
    /// Whether messages after `passed_up_to` may have gone to another process or connection.
    has_gap: bool,
    /// A delivery that waits while the missed messages before it are read from the stream.
    held_back: Option<Fetched>,
}

impl Order {
    pub(super) fn new(consumer: PullConsumer, stored: StoredMessages) -> Result<Self, SourceError> {
        let passed_up_to = match consumer.cached_info().config.deliver_policy {
            DeliverPolicy::All => 0,
            DeliverPolicy::ByStartSequence { start_sequence } => start_sequence.saturating_sub(1),
            // With other deliver policies, missed messages look like intentionally skipped ones.
            _ => {
                let reason = "Consumer::ordered_by requires a JetStream consumer with the deliver \
                    policy `all` or `by_start_sequence`";
                return Err(SourceError::permanent(reason));
            }
        };
        Ok(Self {
            consumer,
            stored,
            passed_up_to,
            latest_consumer_sequence: 0,
            has_gap: false,
            held_back: None,
        })
    }

    /// Returns the next message in the order of the stream.
    pub(super) async fn next(&mut self, puller: &mut Puller) -> Result<Fetched, SourceError> {
        let fetched = match self.held_back.take() {
            Some(fetched) => fetched,
            None => self.pull(puller).await?,
        };

        let stream_sequence = fetched.message.sequence;
        // Return a missed message first, and hold the delivery back for the next call.
        if self.has_gap
            && let Some(message) = self
                .stored
                .first_in(self.passed_up_to + 1..stream_sequence)
                .await?
        {
            self.passed_up_to = message.sequence;
            self.held_back = Some(fetched);
            return Ok(Fetched {
                message,
                consumer_sequence: None,
                is_redelivery: true,
            });
        }

        self.passed_up_to = self.passed_up_to.max(stream_sequence);
        // A redelivery does not close the gap: later messages may have gone to another process.
        if !fetched.is_redelivery {
            self.has_gap = false;
        }
        Ok(fetched)
    }

    /// Waits for the next delivery, and notes whether others were missed before it.
    async fn pull(&mut self, puller: &mut Puller) -> Result<Fetched, SourceError> {
        let fetched = puller.next().await?;
        // The server numbers its deliveries without gaps, so a jump means that some went elsewhere.
        if fetched.consumer_sequence != Some(self.latest_consumer_sequence + 1) {
            self.has_gap = true;
            if fetched.message.sequence > self.passed_up_to + 1 {
                // Acknowledged messages need not be read from the stream.
                let info = self.consumer.get_info().await?;
                self.passed_up_to = self.passed_up_to.max(info.ack_floor.stream_sequence);
            }
        }
        // Older servers can deliver a message as new for a second time (nats-server issue 5305).
        // That closes the gap too early, so a redelivery must not rely on it being closed.
        if fetched.is_redelivery {
            self.has_gap = true;
        }
        if let Some(consumer_sequence) = fetched.consumer_sequence {
            self.latest_consumer_sequence = consumer_sequence;
        }
        Ok(fetched)
    }
}
