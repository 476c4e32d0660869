//! NATS JetStream: a durable pull consumer with explicit acknowledgements.

use std::time::Duration;

use async_nats::{
    HeaderMap,
    jetstream::{
        self, AckKind,
        consumer::{AckPolicy, PullConsumer, pull},
    },
};
use futures_util::StreamExt;

use super::{BoxError, Delivery, REASON_HEADER, Receipt, Source};

const ID_HEADER: &str = "Nats-Msg-Id";

/// How long a request for messages waits at the server. A lost server is noticed after this time.
const PULL_EXPIRES: Duration = Duration::from_secs(5);

/// A consumer of a JetStream stream.
///
/// The server hears three times in its `ack_wait` that a delivery is still worked on. Set no
/// `max_deliver` on the consumer, after which the server would drop messages.
pub struct NatsSource {
    context: jetstream::Context,
    stream: String,
    consumer: String,
    dead_letter_subject: String,
    open: Option<Open>,
}

struct Open {
    messages: pull::Stream,
    ack_wait: Duration,
    /// Identifies the stream, also if it is deleted and created again.
    stream_id: String,
}

/// The right to acknowledge a delivery.
pub struct NatsReceipt {
    message: jetstream::Message,
    dead_letter_subject: String,
    ack_wait: Duration,
}

impl NatsSource {
    /// An existing consumer of an existing stream. Messages that cannot be processed are published
    /// to `dead_letter_subject`, which must belong to a stream as well.
    pub fn new(
        context: jetstream::Context,
        stream: impl Into<String>,
        consumer: impl Into<String>,
        dead_letter_subject: impl Into<String>,
    ) -> Self {
        Self {
            context,
            stream: stream.into(),
            consumer: consumer.into(),
            dead_letter_subject: dead_letter_subject.into(),
            open: None,
        }
    }

    async fn open(&self, batch: usize) -> Result<Open, BoxError> {
        let stream = self.context.get_stream(&self.stream).await?;
        let consumer: PullConsumer = stream.get_consumer(&self.consumer).await?;
        let config = &consumer.cached_info().config;
        if config.ack_policy != AckPolicy::Explicit {
            return Err(format!(
                "the consumer {} needs the ack policy `explicit`",
                self.consumer
            )
            .into());
        }
        let ack_wait = config.ack_wait;
        let stream_id = format!(
            "{}@{}",
            self.stream,
            stream.cached_info().created.unix_timestamp_nanos()
        );
        let messages = consumer
            .stream()
            .max_messages_per_batch(batch)
            .expires(PULL_EXPIRES)
            .heartbeat(PULL_EXPIRES / 5);
        Ok(Open {
            messages: messages.messages().await?,
            ack_wait,
            stream_id,
        })
    }
}

impl Source for NatsSource {
    type Receipt = NatsReceipt;

    async fn next(
        &mut self,
        concurrency: usize,
    ) -> Result<Option<(Delivery, NatsReceipt)>, BoxError> {
        let open = match self.open.take() {
            Some(open) => open,
            None => self.open(concurrency).await?,
        };
        let open = self.open.insert(open);
        let mut message = match open.messages.next().await {
            Some(Ok(message)) => message,
            failure => {
                // The next call opens the consumer again.
                self.open = None;
                return Err(failure.map_or("the consumer has ended".into(), |error| {
                    format!("{error:?}").into()
                }));
            }
        };
        let headers = message.headers.iter().flat_map(HeaderMap::iter);
        let headers = headers.flat_map(|(name, values)| {
            values
                .iter()
                .map(|value| (name.to_string(), value.to_string()))
        });
        let headers: Vec<_> = headers.collect();
        let sequence = message.info()?.stream_sequence;
        let delivery = Delivery {
            topic: message.subject.to_string(),
            id_property: headers
                .iter()
                .find(|(name, _)| name == ID_HEADER)
                .map(|(_, id)| id.clone()),
            headers,
            position: Some(format!("nats:{}:{sequence}", open.stream_id)),
            payload: std::mem::take(&mut message.message.payload).into(),
        };
        let receipt = NatsReceipt {
            message,
            dead_letter_subject: self.dead_letter_subject.clone(),
            ack_wait: open.ack_wait,
        };
        Ok(Some((delivery, receipt)))
    }
}

impl Receipt for NatsReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        // Waits for the server's answer.
        self.message.double_ack().await
    }

    async fn dead_letter(&self, delivery: &Delivery, reason: &str) -> Result<(), BoxError> {
        let mut headers = self.message.headers.clone().unwrap_or_default();
        headers.insert(REASON_HEADER, one_line(reason));
        if let Some(id) = &delivery.id_property {
            // The same id would be a duplicate in the stream of the original, which the server
            // drops.
            headers.insert(ID_HEADER, format!("{id} dead letter"));
        }
        let payload = delivery.payload.clone().into();
        let publish = self.message.context.publish_with_headers(
            self.dead_letter_subject.clone(),
            headers,
            payload,
        );
        publish.await?.await?;
        Ok(())
    }

    fn progress_interval(&self) -> Option<Duration> {
        Some((self.ack_wait / 3).max(Duration::from_millis(10)))
    }

    async fn report_progress(&self) {
        // If it does not arrive, the message is delivered again.
        let _ = self.message.ack_with(AckKind::Progress).await;
    }
}

/// Headers of NATS must not contain line breaks.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
