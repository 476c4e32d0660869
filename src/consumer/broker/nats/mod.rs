//! NATS JetStream: a durable pull consumer with explicit acknowledgements.

mod order;
mod pull;
mod stored;

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use async_nats::{
    HeaderMap, HeaderValue,
    jetstream::{
        self, ErrorCode,
        consumer::{AckPolicy, Config, PullConsumer},
        context::{ConsumerInfoErrorKind, GetStreamByNameErrorKind, GetStreamErrorKind},
        message::StreamMessage,
        stream::Stream,
    },
};

use self::{
    order::Order,
    pull::{Outstanding, Puller},
    stored::Stored,
};
use super::{BoxError, Delivery, Demand, Receipt, Source, SourceError};

const ID_HEADER: &str = "Nats-Msg-Id";

/// A dead letter's original `Nats-` headers are renamed with this prefix. Otherwise the server
/// would act on them, and could refuse, drop or expire the dead letter.
const ORIGINAL: &str = "inboxd-original-";

/// The prefix of a dead letter's `Nats-Msg-Id`. The id lets NATS drop a copy that is sent twice.
const DEAD_LETTER_ID: &str = "inboxd-dead-letter:";

/// A pull consumer of a JetStream stream.
///
/// The source marks its unacknowledged messages as in progress three times per `ack_wait`. It
/// refuses a consumer with `max_deliver`, because each restart counts towards that limit.
///
/// `async-nats` drops its connection at a header that is not UTF-8. The source then searches the
/// unacknowledged messages, and ends the run with the sequence number of the one to remove.
///
/// # Examples
/// The stream, a durable consumer with the ack policy `explicit`, and a stream that takes the dead
/// letters must exist.
/// ```no_run
/// # use inboxd::consumer::broker::NatsSource;
/// # async fn example() -> anyhow::Result<()> {
/// let context = async_nats::jetstream::new(async_nats::connect("localhost:4222").await?);
/// let source = NatsSource::new(context, "ORDERS", "billing", "dead.orders");
/// # Ok(())
/// # }
/// ```
///
/// # Order
/// After a crash, JetStream delivers new messages before the unacknowledged ones. With
/// [`ordered_by`](super::Consumer::ordered_by), the source first reads the messages that it has
/// missed from the stream. That needs the deliver policy `all` or `by_start_sequence`, and the
/// permission for `$JS.API.STREAM.MSG.GET`.
///
/// Several processes on one consumer keep the order too, but each then reads the other's messages.
/// To share ordered work, give each process a consumer with subjects of its own.
pub struct NatsSource {
    context: jetstream::Context,
    stream: String,
    consumer: String,
    dead_letter_subject: String,
    /// After a lost connection, the sequence number up to which all messages could be parsed.
    searched: Option<u64>,
    open: Option<Open>,
}

struct Open {
    puller: Puller,
    order: Option<Order>,
    link: Arc<Link>,
}

struct Link {
    context: jetstream::Context,
    outstanding: Arc<Outstanding>,
    consumer: String,
    dead_letter_subject: String,
    window: usize,
    /// The stream's name and creation time, so that a recreated stream gets a different id.
    stream_id: String,
}

struct Fetched {
    message: StreamMessage,
    /// JetStream's consumer sequence number. `None` for a message read directly from the stream.
    number: Option<u64>,
    is_redelivery: bool,
}

/// Acknowledges or dead-letters one JetStream message.
pub struct NatsReceipt {
    number: Option<u64>,
    sequence: u64,
    link: Arc<Link>,
}

impl NatsSource {
    /// Creates a source for an existing JetStream consumer. Failed messages are published to
    /// `dead_letter_subject`, which a stream must store and this consumer must not receive.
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
            searched: None,
            open: None,
        }
    }

    async fn find_stream(&self) -> Result<Stream, SourceError> {
        let found = self.context.get_stream(&self.stream).await;
        found.map_err(|error| match error.kind() {
            GetStreamErrorKind::Request => error.into(),
            GetStreamErrorKind::JetStream(cause)
                if cause.error_code() != ErrorCode::STREAM_NOT_FOUND =>
            {
                error.into()
            }
            _ => permanent(format!("there is no stream {:?}; create it", self.stream)),
        })
    }

    async fn find_consumer(&self, stream: &Stream) -> Result<PullConsumer, SourceError> {
        let name = &self.consumer;
        let found = stream.consumer_info(name).await;
        let info = found.map_err(|error| match error.kind() {
            ConsumerInfoErrorKind::NotFound | ConsumerInfoErrorKind::InvalidName => {
                permanent(format!("the stream has no consumer {name:?}; create it"))
            }
            _ => error.into(),
        })?;
        if info.config.ack_policy != AckPolicy::Explicit || info.config.deliver_subject.is_some() {
            let reason = format!("{name:?} must be a pull consumer with the ack policy `explicit`");
            return Err(permanent(reason));
        }
        if info.config.max_deliver > 0 {
            let reason = format!("restarts would lose messages; remove max_deliver from {name:?}");
            return Err(permanent(reason));
        }
        Ok(stream.get_consumer(name).await?)
    }

    async fn check_dead_letters(&self, config: &Config) -> Result<(), SourceError> {
        let subject = &self.dead_letter_subject;
        let refuse = |reason| permanent(format!("the dead-letter subject {subject:?} {reason}"));
        if subject
            .split('.')
            .any(|token| ["*", ">", ""].contains(&token))
        {
            return Err(refuse("must have no wildcard and no empty part"));
        }
        let found = self.context.stream_by_subject(subject).await;
        let stream = found.map_err(|error| match error.kind() {
            GetStreamByNameErrorKind::NotFound | GetStreamByNameErrorKind::InvalidSubject => {
                refuse("belongs to no stream; correct it, or create a stream for it")
            }
            _ => error.into(),
        })?;
        if stream == self.stream
            && filters(config)
                .iter()
                .any(|filter| matches(filter, subject))
        {
            return Err(refuse(
                "leads back to this consumer; choose another subject",
            ));
        }
        Ok(())
    }
}

impl Source for NatsSource {
    const SYSTEM: &'static str = "nats";

    type Receipt = NatsReceipt;

    async fn connect(&mut self, demand: Demand) -> Result<(), SourceError> {
        if let Some(open) = self.open.take() {
            self.searched.get_or_insert(0);
            open.puller.hand_back().await;
        }
        let stream = self.find_stream().await?;
        let consumer = self.find_consumer(&stream).await?;
        let info = consumer.cached_info();
        self.check_dead_letters(&info.config).await?;
        let created = SystemTime::from(stream.cached_info().created).duration_since(UNIX_EPOCH)?;
        let stored = Stored {
            context: self.context.clone(),
            stream: self.stream.clone(),
            filters: filters(&info.config),
        };
        if let Some(searched) = &mut self.searched {
            stored.search_unparsable(info, searched).await?;
        }
        let order = demand
            .is_ordered
            .then(|| Order::new(consumer.clone(), stored));
        let (order, window) = (order.transpose()?, info.config.max_ack_pending);
        let puller = Puller::start(self.context.clone(), consumer, demand).await?;
        let link = Arc::new(Link {
            context: self.context.clone(),
            outstanding: Arc::clone(&puller.outstanding),
            consumer: self.consumer.clone(),
            dead_letter_subject: self.dead_letter_subject.clone(),
            window: usize::try_from(window)
                .ok()
                .filter(|n| *n > 0)
                .unwrap_or(usize::MAX),
            stream_id: format!("{}@{}", self.stream, created.as_nanos()),
        });
        self.open = Some(Open {
            puller,
            order,
            link,
        });
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<(Delivery, NatsReceipt)>, SourceError> {
        let open = self.open.as_mut().ok_or("not connected")?;
        let Fetched {
            message, number, ..
        } = match &mut open.order {
            Some(order) => order.next(&mut open.puller).await?,
            None => open.puller.next().await?,
        };
        // Dead letters can loop back through a sourced stream, which the startup check misses.
        if *message.subject == *self.dead_letter_subject {
            let reason = "the consumer receives its own dead letters; choose another subject";
            return Err(permanent(reason));
        }
        let receipt = NatsReceipt {
            number,
            sequence: message.sequence,
            link: Arc::clone(&open.link),
        };
        Ok(Some((delivery(message, &open.link.stream_id), receipt)))
    }

    async fn close(self) {
        if let Some(open) = self.open {
            open.puller.hand_back().await;
        }
    }
}

impl Receipt for NatsReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        match self.number {
            Some(number) => self.link.outstanding.ack(number).await,
            // A message read directly from the stream has no ack. Its redelivery is acknowledged.
            None => Ok(()),
        }
    }

    async fn dead_letter(
        &self,
        delivery: &Delivery,
        further: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let link = &self.link;
        let mut headers = HeaderMap::new();
        for (name, value) in &delivery.headers {
            let prefix = if name.starts_with("Nats-") {
                ORIGINAL
            } else {
                ""
            };
            let value: HeaderValue = String::from_utf8_lossy(value).parse()?;
            headers.append(format!("{prefix}{name}"), value);
        }
        for (name, value) in further {
            headers.insert(*name, value.parse::<HeaderValue>()?);
        }
        let (stream, consumer, sequence) = (&link.stream_id, &link.consumer, self.sequence);
        let id = format!("{DEAD_LETTER_ID}{stream}:{consumer}:{sequence}");
        headers.insert(ID_HEADER, id);
        let (subject, payload) = (link.dead_letter_subject.clone(), delivery.payload.clone());
        link.context
            .publish_with_headers(subject, headers, payload.into())
            .await?
            .await?;
        Ok(())
    }

    fn is_revoked(&self) -> bool {
        self.link.outstanding.revoked.is_cancelled()
    }

    fn window(&self) -> usize {
        self.link.window
    }
}

fn delivery(message: StreamMessage, stream_id: &str) -> Delivery {
    let mut delivery = Delivery::new(&*message.subject, message.payload);
    let mut originals = Vec::new();
    for (name, values) in message.headers.iter() {
        let name: &str = name.as_ref();
        for value in values.iter().map(HeaderValue::as_str) {
            match name
                .strip_prefix(ORIGINAL)
                .filter(|name| name.starts_with("Nats-"))
            {
                Some(name) => originals.push((name.to_owned(), value.into())),
                None if name == ID_HEADER && value.starts_with(DEAD_LETTER_ID) => {}
                None => delivery.headers.push((name.to_owned(), value.into())),
            }
        }
    }
    // Add the original headers last, so a replayed dead letter keeps its original `Nats-Msg-Id`.
    delivery.headers.extend(originals);
    delivery.id_property = delivery.header(ID_HEADER).map(str::to_owned);
    delivery.timestamp = Some(SystemTime::from(message.time).into());
    delivery.position = Some(format!("nats:{stream_id}:{}", message.sequence));
    delivery
}

fn filters(config: &Config) -> Vec<String> {
    match (&*config.filter_subject, &*config.filter_subjects) {
        ("", []) => vec![">".to_owned()],
        ("", several) => several.to_vec(),
        (one, _) => vec![one.to_owned()],
    }
}

fn matches(filter: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for pattern in filter.split('.') {
        match tokens.next() {
            Some(_) if pattern == ">" => return true,
            Some(token) if pattern == "*" || pattern == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}

fn permanent(reason: impl Into<BoxError>) -> SourceError {
    SourceError::Permanent(reason.into())
}
