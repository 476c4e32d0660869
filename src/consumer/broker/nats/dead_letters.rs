//! Publishes dead letters, and checks that their stream keeps them. NATS also confirms a message
//! that it discards at once.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use async_nats::jetstream::{
    Context,
    stream::{DiscardPolicy, RetentionPolicy, Stream},
};
use futures_util::TryStreamExt;
use tokio::time::timeout;

use super::{headers, subjects};
use crate::consumer::{
    BoxError,
    broker::{delivery::RawDelivery, source::SourceError},
};

/// The server does not answer a request that the user may not make.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Below this limit, the dead letters of one default prefetch could replace each other. A higher
/// limit counts as a choice of retention, like `max_age`.
const MIN_MESSAGES: i64 = 1_000;

/// The place for a source's dead letters.
pub(super) struct DeadLetters {
    context: Context,
    subject: String,
    /// The stream, if it keeps messages only for its consumers. Those can be deleted at any time.
    interest_stream: Option<Stream>,
}

impl DeadLetters {
    /// Fails if `stream`, which stores the subject, would discard dead letters. Only warns if the
    /// stream cannot be inspected.
    pub(super) async fn open(
        context: Context,
        subject: String,
        stream: &str,
    ) -> Result<Self, SourceError> {
        let mut dead_letters = Self {
            context,
            subject,
            interest_stream: None,
        };
        match timeout(INSPECTION_TIMEOUT, dead_letters.inspect(stream)).await {
            Ok(Ok(())) => {}
            Ok(Err(error @ SourceError::Permanent(_))) => return Err(error),
            Ok(Err(SourceError::Transient(_))) | Err(_) => tracing::warn!(
                stream,
                "the consumer cannot check whether this stream keeps dead letters; allow its NATS \
                 user the subjects $JS.API.STREAM.INFO.{stream} and $JS.API.CONSUMER.LIST.{stream}"
            ),
        }
        Ok(dead_letters)
    }

    async fn inspect(&mut self, name: &str) -> Result<(), SourceError> {
        let stream = self.context.get_stream(name).await?;
        let config = &stream.cached_info().config;
        let refuses_new = config.discard == DiscardPolicy::New;
        let is_low = |limit| (1..MIN_MESSAGES).contains(&limit);
        if is_low(config.max_messages) && !refuses_new
            || is_low(config.max_messages_per_subject) && !config.discard_new_per_subject
        {
            return Err(SourceError::permanent(format!(
                "the JetStream stream {name:?} has a low max_msgs or max_msgs_per_subject, so new \
                 dead letters would replace earlier ones; remove that limit, or raise it to at \
                 least {MIN_MESSAGES}"
            )));
        }

        if config.retention == RetentionPolicy::Interest {
            self.require_interest(&stream).await?;
            self.interest_stream = Some(stream);
        }
        Ok(())
    }

    /// Fails permanently unless a consumer of the stream receives the dead letters.
    async fn require_interest(&self, stream: &Stream) -> Result<(), SourceError> {
        let mut consumers = stream.consumers();
        while let Some(consumer) = consumers.try_next().await? {
            if subjects::consumer_receives(&consumer.config, &self.subject) {
                return Ok(());
            }
        }
        Err(SourceError::permanent(format!(
            "the JetStream stream {:?} has the retention policy `interest` and no consumer for the \
             subject {:?}, so it would discard dead letters; create a durable consumer, or use a \
             stream with the policy `limits`",
            stream.cached_info().config.name,
            self.subject
        )))
    }

    /// Publishes a dead letter, and fails unless it is stored. NATS drops a second copy with the
    /// same `id` and `generation`. The generation rises only if NATS remembers that pair without
    /// having stored the letter.
    pub(super) async fn publish(
        &self,
        delivery: &RawDelivery,
        extra_headers: &[(&'static str, String)],
        id: &str,
        generation: &AtomicU32,
    ) -> Result<(), BoxError> {
        if let Some(stream) = &self.interest_stream
            && let Err(SourceError::Permanent(error) | SourceError::Transient(error)) =
                self.require_interest(stream).await
        {
            return Err(error);
        }

        let id = format!("{id}:{}", generation.load(Ordering::Relaxed));
        let headers = headers::for_dead_letter(delivery, extra_headers, &id)?;
        let payload = delivery.payload.clone().into();
        let confirmation = self
            .context
            .publish_with_headers(self.subject.clone(), headers, payload)
            .await?;

        // A cluster of NATS 2.10.25 remembers the id of a message that it has refused, and confirms
        // each retry as a duplicate of the sequence number 0.
        if confirmation.await?.sequence == 0 {
            generation.fetch_add(1, Ordering::Relaxed);
            return Err("NATS has confirmed the dead letter without storing it".into());
        }
        Ok(())
    }
}
