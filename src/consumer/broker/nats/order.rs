//! Restores the stream's order. A message is passed on only after every earlier one that may be
//! unprocessed, even if the server has delivered those to another process or a lost connection.
//! Reading too many does no harm, because the inbox skips duplicates.

use async_nats::jetstream::{
    consumer::{DeliverPolicy, Info},
    message::StreamMessage,
    stream::{RawMessageErrorKind, Stream},
};

use super::{Fetched, SourceError, filters, permanent, pull::Puller};

pub(super) struct Order {
    stream: Stream,
    consumer: String,
    filters: Vec<String>,
    /// Every message up to this sequence of the stream was passed on or acknowledged.
    passed: u64,
    /// The number of the latest delivery that has arrived here.
    number: u64,
    /// Whether messages after `passed` may have been delivered elsewhere.
    has_gap: bool,
    /// A delivery that waits while the gap before it is read.
    waiting: Option<Fetched>,
}

impl Order {
    pub(super) fn new(stream: Stream, consumer: &Info) -> Result<Self, SourceError> {
        let passed = match consumer.config.deliver_policy {
            DeliverPolicy::All => 0,
            DeliverPolicy::ByStartSequence { start_sequence } => start_sequence.saturating_sub(1),
            // The stream does not show which messages such a consumer was meant to skip.
            _ => {
                let reason = "order needs the deliver policy `all` or `by_start_sequence`";
                return Err(permanent(reason));
            }
        };
        Ok(Self {
            stream,
            consumer: consumer.name.clone(),
            filters: filters(&consumer.config),
            passed,
            number: 0,
            has_gap: false,
            waiting: None,
        })
    }

    pub(super) async fn next(&mut self, puller: &mut Puller) -> Result<Fetched, SourceError> {
        let fetched = match self.waiting.take() {
            Some(fetched) => fetched,
            None => self.pull(puller).await?,
        };
        let sequence = fetched.message.sequence;
        if self.has_gap
            && let Some(message) = self.first_missed_before(sequence).await?
        {
            self.passed = message.sequence;
            self.waiting = Some(fetched);
            return Ok(Fetched {
                message,
                number: None,
                is_redelivery: true,
            });
        }
        self.passed = self.passed.max(sequence);
        // Only a first delivery proves that no later message has gone elsewhere.
        self.has_gap &= fetched.is_redelivery;
        Ok(fetched)
    }

    async fn pull(&mut self, puller: &mut Puller) -> Result<Fetched, SourceError> {
        let fetched = puller.next().await?;
        if fetched.number != Some(self.number + 1) {
            self.has_gap = true;
            if fetched.message.sequence > self.passed + 1 {
                let info = self.stream.consumer_info(&self.consumer).await?;
                self.passed = self.passed.max(info.ack_floor.stream_sequence);
            }
        }
        self.number = fetched.number.unwrap_or(self.number);
        Ok(fetched)
    }

    async fn first_missed_before(&self, end: u64) -> Result<Option<StreamMessage>, SourceError> {
        let (start, mut found) = (self.passed + 1, Vec::new());
        if start >= end {
            return Ok(None);
        }
        for filter in &self.filters {
            match self
                .stream
                .get_first_raw_message_by_subject(filter, start)
                .await
            {
                Ok(message) => found.push(message),
                Err(error) if error.kind() == RawMessageErrorKind::NoMessageFound => {}
                Err(error) => return Err(error.into()),
            }
        }
        let first = found.into_iter().min_by_key(|message| message.sequence);
        Ok(first.filter(|message| message.sequence < end))
    }
}
