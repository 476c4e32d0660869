//! NATS JetStream: a durable pull consumer with explicit acknowledgements.

mod consumer_settings;
mod dead_letters;
mod headers;
mod order;
mod outstanding;
mod pull;
mod question;
mod stored;
mod subjects;

use std::{
    fmt,
    sync::{Arc, atomic::AtomicU32},
};

use async_nats::jetstream::{
    self, ErrorCode,
    consumer::{Config, PullConsumer},
    context::{ConsumerInfoErrorKind, GetStreamByNameErrorKind, GetStreamErrorKind},
    message::StreamMessage,
    stream::Stream,
};

use self::{
    dead_letters::DeadLetters, order::Order, outstanding::Outstanding, pull::Puller,
    question::ConsumerQuestion, stored::StoredMessages,
};
use super::{
    delivery::RawDelivery,
    health::Health,
    receiving::stalls::{Stalls, Watch},
    source::{Demand, Receipt, Received, Source, SourceError},
};
use crate::consumer::BoxError;

/// A source that receives the messages of a NATS JetStream stream through a pull consumer.
///
/// To prevent redeliveries, the source marks its unacknowledged messages as in progress three times
/// in each `ack_wait` period. It refuses a JetStream consumer that could lose messages: one that is
/// not durable, or that has `headers_only` or `max_deliver` set. Each restart of the process would
/// count towards `max_deliver`.
///
/// If several processes share the JetStream consumer, set its `max_ack_pending` to at least the sum
/// of their [prefetches](super::Consumer::with_prefetch). Otherwise, messages that wait for a retry
/// can fill that limit. No process then receives a new message, although each reports `Working` and
/// logs nothing.
///
/// The `async-nats` client drops its connection when it receives a header that is not valid UTF-8,
/// or a message with headers whose subject contains a Unicode space.
/// [`Consumer::run`](super::Consumer::run) then returns an error. Each time that the source
/// connects, it searches the unacknowledged messages for such a message. If it finds one, its error
/// gives the sequence number of the message that you must remove.
///
/// # Examples
/// Three objects must already exist in NATS: the stream, a durable pull consumer with the ack
/// policy `explicit`, and a stream that stores the dead letters. This example creates them if they
/// are missing.
/// ```no_run
/// use inboxd::consumer::broker::NatsSource;
/// use inboxd::consumer::broker::async_nats::{self, jetstream::{self, consumer::pull, stream}};
///
/// # async fn example() -> anyhow::Result<()> {
/// // With TLS, the client panics if your dependencies enable two providers and none is installed.
/// #[allow(deprecated)]
/// let _ = async_nats::rustls::crypto::ring::default_provider().install_default();
///
/// let context = jetstream::new(async_nats::connect("localhost:4222").await?);
/// context.get_or_create_stream(stream::Config {
///     name: "DEAD_ORDERS".into(),
///     subjects: vec!["dead.orders".into()],
///     ..Default::default()
/// }).await?;
/// let orders = context.get_or_create_stream(stream::Config {
///     name: "ORDERS".into(),
///     subjects: vec!["orders".into()],
///     ..Default::default()
/// }).await?;
/// // The defaults are the ack policy `explicit` and no `max_deliver`.
/// orders.get_or_create_consumer("billing", pull::Config {
///     durable_name: Some("billing".into()),
///     ..Default::default()
/// }).await?;
///
/// let source = NatsSource::new(context, "ORDERS", "billing", "dead.orders");
/// # Ok(())
/// # }
/// ```
///
/// # Order
/// After a crash, JetStream delivers new messages before it redelivers the unacknowledged ones. If
/// you use [`ordered_by`](super::Consumer::ordered_by), the source restores the order by first
/// reading the missed messages directly from the stream. For that, the JetStream consumer must have
/// the deliver policy `all` or `by_start_sequence`, and the NATS user must have permission to use
/// `$JS.API.STREAM.MSG.GET`.
///
/// The order is also kept if several processes use the same JetStream consumer, but each process
/// then reads the messages of the others too. To divide ordered work among processes, give each
/// process its own JetStream consumer with its own subjects.
pub struct NatsSource {
    context: jetstream::Context,
    stream: String,
    consumer: String,
    dead_letter_subject: String,
    /// The sequence number up to which all messages could be parsed.
    parsable_up_to: u64,
    stalls: Arc<Stalls>,
    subscription: Option<Subscription>,
}

struct Subscription {
    puller: Puller,
    order: Option<Order>,
    link: Arc<Link>,
    watch: Watch,
}

/// The part of a subscription that the receipts of its messages share.
struct Link {
    outstanding: Arc<Outstanding>,
    consumer: String,
    dead_letters: DeadLetters,
    window: usize,
}

impl NatsSource {
    /// Creates a source for the existing JetStream consumer named `consumer`, on the stream named
    /// `stream`.
    ///
    /// Dead letters are published to `dead_letter_subject`. That subject must contain no wildcard,
    /// a stream must store it, and this JetStream consumer must not receive it. These conditions
    /// are checked when the source connects, and [`Consumer::run`](super::Consumer::run) returns an
    /// error if one of them is not met.
    ///
    /// It also returns an error if that stream would discard dead letters. That is the case with
    /// the retention policy `interest` and no consumer for the subject, and with a `max_msgs` or
    /// `max_msgs_per_subject` below 1,000 that discards old messages. If the NATS user may not
    /// inspect the stream, the source logs a warning and continues.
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
            parsable_up_to: 0,
            stalls: Arc::default(),
            subscription: None,
        }
    }

    /// Checks the stream and the consumer, and begins to pull messages.
    async fn subscribe(&mut self, demand: Demand) -> Result<Subscription, SourceError> {
        let stream = self.find_stream().await?;
        let consumer = self.find_consumer(&stream).await?;
        let info = consumer.cached_info();
        let dead_letters = self.open_dead_letters(&info.config).await?;

        let stored = StoredMessages {
            context: self.context.clone(),
            stream: self.stream.clone(),
            filters: subjects::filters(&info.config),
        };
        // Search before pulling, because such a message would break the client's connection.
        stored
            .check_parsable(info, &mut self.parsable_up_to)
            .await?;
        let order = if demand.is_ordered {
            Some(Order::new(consumer.clone(), stored)?)
        } else {
            None
        };

        let window = pull::limit_or_max(info.config.max_ack_pending);
        let puller = Puller::start(self.context.clone(), consumer.clone(), demand).await?;
        let question = ConsumerQuestion {
            context: self.context.clone(),
            consumer: info.clone(),
            outstanding: Arc::clone(&puller.outstanding),
        };
        let link = Arc::new(Link {
            outstanding: Arc::clone(&puller.outstanding),
            consumer: self.consumer.clone(),
            dead_letters,
            window,
        });
        Ok(Subscription {
            puller,
            order,
            link,
            watch: self.stalls.watch(question),
        })
    }

    /// Looks up the stream. The error is permanent if it is missing or its name is not valid.
    async fn find_stream(&self) -> Result<Stream, SourceError> {
        let error = match self.context.get_stream(&self.stream).await {
            Ok(stream) => return Ok(stream),
            Err(error) => error,
        };
        let is_missing = match error.kind() {
            GetStreamErrorKind::Request => false,
            GetStreamErrorKind::JetStream(cause) => {
                cause.error_code() == ErrorCode::STREAM_NOT_FOUND
            }
            // The name is not valid.
            _ => true,
        };

        if is_missing {
            let reason = format!(
                "the JetStream stream {:?} does not exist; create it, or correct the name given to \
                 NatsSource::new",
                self.stream
            );
            return Err(SourceError::permanent(reason));
        }
        Err(error.into())
    }

    /// Looks up the consumer, and refuses one whose settings could lose messages.
    async fn find_consumer(&self, stream: &Stream) -> Result<PullConsumer, SourceError> {
        let name = &self.consumer;
        let found = stream.consumer_info(name).await;
        let info = found.map_err(|error| match error.kind() {
            ConsumerInfoErrorKind::NotFound | ConsumerInfoErrorKind::InvalidName => {
                SourceError::permanent(format!(
                    "the JetStream stream {:?} has no consumer {name:?}; create that consumer, or \
                     correct the name given to NatsSource::new",
                    self.stream
                ))
            }
            // The request has failed, which may be temporary.
            _ => error.into(),
        })?;

        consumer_settings::check(name, &info.config)?;
        Ok(stream.get_consumer(name).await?)
    }

    /// Checks that a stream stores the dead letters, and that this consumer does not receive them.
    async fn open_dead_letters(&self, config: &Config) -> Result<DeadLetters, SourceError> {
        let subject = &self.dead_letter_subject;
        if !subjects::is_literal(subject) {
            return Err(self.subject_error("must not contain a wildcard or an empty token"));
        }

        let found = self.context.stream_by_subject(subject).await;
        let stream = found.map_err(|error| match error.kind() {
            GetStreamByNameErrorKind::NotFound | GetStreamByNameErrorKind::InvalidSubject => self
                .subject_error(
                    "is not stored by any JetStream stream; correct the subject, or create a \
                     stream for it",
                ),
            // The request has failed, which may be temporary.
            _ => error.into(),
        })?;

        if stream == self.stream && subjects::consumer_receives(config, subject) {
            return Err(self.subject_error(
                "is among the subjects of this JetStream consumer, so the consumer would receive \
                 its own dead letters; choose another subject",
            ));
        }
        DeadLetters::open(self.context.clone(), subject.clone(), &stream).await
    }

    fn subject_error(&self, reason: &str) -> SourceError {
        let subject = &self.dead_letter_subject;
        SourceError::permanent(format!("the dead-letter subject {subject:?} {reason}"))
    }
}

impl fmt::Debug for NatsSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsSource")
            .field("stream", &self.stream)
            .field("consumer", &self.consumer)
            .field("dead_letter_subject", &self.dead_letter_subject)
            .finish_non_exhaustive()
    }
}

impl Source for NatsSource {
    const SYSTEM: &'static str = "nats";

    type Receipt = NatsReceipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        let has_failed = self.subscription.is_some();
        if let Some(lost) = self.subscription.take() {
            lost.puller.hand_back().await;
        }
        if pull::has_died(&self.context.client()) {
            return Err(SourceError::permanent(
                "the NATS client has stopped working or was closed; start the consumer again with \
                 a new client",
            ));
        }

        let subscription = self.subscribe(demand).await?;
        let subscription = self.subscription.insert(subscription);
        // If the server refuses every pull request, the outage must not end with each connection.
        if has_failed {
            subscription.puller.wait_until_accepted().await?;
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<NatsReceipt>>, SourceError> {
        let subscription = self.subscription.as_mut().ok_or("not connected to NATS")?;
        let fetched = match &mut subscription.order {
            Some(order) => order.next(&mut subscription.puller).await?,
            None => subscription.puller.next().await?,
        };

        // Dead letters can loop back through a sourced stream, which the startup check misses.
        if fetched.message.subject.as_str() == self.dead_letter_subject {
            let reason = format!(
                "the JetStream consumer {:?} receives its own dead letters on the subject {:?}; \
                 choose another dead-letter subject",
                self.consumer, self.dead_letter_subject
            );
            return Err(SourceError::permanent(reason));
        }

        subscription.watch.record_message();
        let position = position_of(&self.stream, &fetched.message);
        let receipt = NatsReceipt {
            consumer_sequence: fetched.consumer_sequence,
            position: position.clone(),
            dead_letter_generation: AtomicU32::new(0),
            link: Arc::clone(&subscription.link),
        };
        let delivery = headers::to_delivery(fetched.message, position);
        Ok(Some(Received::new(delivery, receipt)))
    }

    async fn close(self) {
        if let Some(subscription) = self.subscription {
            subscription.puller.hand_back().await;
        }
    }

    fn set_health(&mut self, health: Health) {
        self.stalls = Stalls::new(health);
    }
}

/// Acknowledges or dead-letters one JetStream message.
pub struct NatsReceipt {
    /// `None` for a message that was read directly from the stream.
    consumer_sequence: Option<u64>,
    /// Where this copy is stored. The delivery of a replayed dead letter has its original position.
    position: String,
    dead_letter_generation: AtomicU32,
    link: Arc<Link>,
}

impl fmt::Debug for NatsReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsReceipt")
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl Receipt for NatsReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        match self.consumer_sequence {
            Some(consumer_sequence) => self.link.outstanding.ack(consumer_sequence).await,
            // A message read directly from the stream has no ack. Its redelivery is acknowledged.
            None => Ok(()),
        }
    }

    async fn dead_letter(
        &self,
        delivery: &RawDelivery,
        extra_headers: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let link = &self.link;
        let id = format!("{}:{}", link.consumer, self.position);
        link.dead_letters
            .publish(delivery, extra_headers, &id, &self.dead_letter_generation)
            .await
    }

    fn is_revoked(&self) -> bool {
        self.link.outstanding.revoked.is_cancelled()
    }

    fn window(&self) -> usize {
        self.link.window
    }
}

/// The place of a message in its stream.
///
/// A recreated stream repeats the sequence numbers, so the position includes the time at which the
/// message was stored. The stream's creation time would not do: NATS 2.9 and 2.12 report another
/// one after an update and a restart.
fn position_of(stream: &str, message: &StreamMessage) -> String {
    let stored_at = message.time.unix_timestamp_nanos();
    format!("nats:{stream}@{stored_at}:{}", message.sequence)
}
