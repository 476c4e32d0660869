//! Consumes from Kafka. An offset is committed only when all earlier messages are processed or
//! dead-lettered, so a partition's next owner receives every unfinished message again, in order.

mod member;
mod offsets;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Weak},
    time::Duration,
};

use chrono::DateTime;
use rdkafka::{
    ClientConfig,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer},
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{Header, Headers, Message, OwnedHeaders, OwnedMessage},
    producer::{FutureProducer, FutureRecord},
};

use self::{
    member::{Group, Member},
    offsets::Offsets,
};
use super::{BoxError, Delivery, Demand, Receipt, Source, SourceError, lock};

const METADATA_TIMEOUT: Duration = Duration::from_secs(3);

/// Topics of Kafka, consumed as a member of a group. Records of one key are processed in order.
///
/// After a crash or a rebalance, Kafka redelivers a partition from its first unfinished message.
/// The inbox skips the later messages that were already processed, as long as no message has waited
/// for longer than the inbox's retention.
///
/// # Examples
/// TLS and SCRAM need the feature `kafka-tls`. For Kerberos or OIDC, enable `gssapi` or `curl` of
/// `rdkafka` 0.39 in your own dependencies.
/// ```
/// # let password = "";
/// let settings = [
///     ("bootstrap.servers", "kafka:9093"),
///     ("group.id", "billing"),
///     ("security.protocol", "sasl_ssl"),
///     ("sasl.mechanism", "SCRAM-SHA-512"),
///     ("sasl.username", "billing"),
///     ("sasl.password", password),
/// ];
/// let source = inboxd::consumer::broker::KafkaSource::new(settings, ["orders"], "orders.dead");
/// ```
pub struct KafkaSource {
    config: ClientConfig,
    topics: Vec<String>,
    dead_letter_topic: Arc<str>,
    open: Option<Open>,
    /// Once the topics were found, "unknown topic" is retried: a restarting broker can report it.
    has_found_topics: bool,
}

struct Open {
    member: Member,
    producer: FutureProducer,
}

/// Acknowledges or dead-letters one Kafka record. An ack is ignored once its partition is revoked.
pub struct KafkaReceipt {
    message: OwnedMessage,
    offsets: Arc<Offsets>,
    producer: FutureProducer,
    dead_letter_topic: Arc<str>,
}

impl KafkaSource {
    /// Creates a source for existing topics. Messages that cannot be processed go to
    /// `dead_letter_topic`, which must exist as well.
    ///
    /// The settings are those of librdkafka. `bootstrap.servers` and `group.id` are required. A new
    /// group begins with the earliest message, unless `auto.offset.reset` is set. Do not take the
    /// settings from `ClientConfig::config_map`, which hides passwords.
    pub fn new(
        settings: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
        topics: impl IntoIterator<Item = impl Into<String>>,
        dead_letter_topic: impl Into<String>,
    ) -> Self {
        let mut config = ClientConfig::new();
        config.set("auto.offset.reset", "earliest");
        config.set("auto.commit.interval.ms", "1000");
        // By default, librdkafka buffers 100,000 messages and then stops fetching for a second.
        config.set("queued.min.messages", "10000");
        config.set("fetch.queue.backoff.ms", "50");
        for (key, value) in settings {
            config.set(key, value);
        }
        // Make librdkafka commit only the offsets that we store, not those it has merely fetched.
        config.set("enable.auto.commit", "true");
        config.set("enable.auto.offset.store", "false");
        Self {
            config,
            topics: topics.into_iter().map(Into::into).collect(),
            dead_letter_topic: dead_letter_topic.into().into(),
            open: None,
            has_found_topics: false,
        }
    }

    fn join(&self) -> Result<Open, BoxError> {
        let topic = self.dead_letter_topic.to_string();
        if self.topics.contains(&topic) {
            return Err(format!("dead letters need another topic than {topic:?}").into());
        }
        if self.topics.is_empty() {
            return Err("the list of topics is empty".into());
        }
        for required in ["bootstrap.servers", "group.id"] {
            if self.config.get(required).is_none_or(str::is_empty) {
                return Err(format!("the setting {required} is missing").into());
            }
        }
        let mut config = self.config.clone();
        // Log only errors: the dead-letter producer would warn about every consumer-only setting.
        config
            .set("log_level", "3")
            .set_log_level(RDKafkaLogLevel::Error);
        // Time out before our own 10-second retry, and leave the message size limit to the broker.
        config.set("message.timeout.ms", "9000");
        config.set("message.max.bytes", "100000000");
        let producer = config.create().map_err(refused)?;
        let member = Member::join(&self.config, &self.topics)?;
        Ok(Open { member, producer })
    }
}

/// Describes a setting that librdkafka refuses, without its value, which may be a password.
fn refused(error: KafkaError) -> String {
    let reason = match error {
        KafkaError::ClientConfig(_, reason, key, _) => format!("the setting {key}: {reason}"),
        error => error.to_string(),
    };
    match !cfg!(feature = "kafka-tls") && (reason.contains("SSL") || reason.contains("SASL")) {
        true => format!("{reason}; TLS and SCRAM need the feature `kafka-tls` of inboxd"),
        false => reason,
    }
}

/// Blocks until a broker has confirmed that the topics exist.
fn find_topics(client: &Weak<BaseConsumer<Group>>, topics: &[String]) -> Result<(), SourceError> {
    let client = client.upgrade().ok_or("the Kafka client has failed")?;
    for topic in topics {
        let metadata = client.fetch_metadata(Some(topic), METADATA_TIMEOUT)?;
        let error = metadata.topics().iter().find_map(|topic| topic.error());
        if let Some(
            code @ (Code::UnknownTopicOrPartition
            | Code::InvalidTopic
            | Code::TopicAuthorizationFailed),
        ) = error.map(Code::from)
        {
            let reason = format!("the topic {topic:?} must exist and be accessible: {code}");
            return Err(SourceError::Permanent(reason.into()));
        }
    }
    Ok(())
}

impl Source for KafkaSource {
    const SYSTEM: &'static str = "kafka";

    type Receipt = KafkaReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        // Keep a live group member: it reconnects by itself, and may keep its partitions.
        let is_useful =
            |member: &Member| !member.messages.is_closed() || !member.problems.is_empty();
        let open = match self.open.take() {
            Some(open) if is_useful(&open.member) => open,
            _ => self.join().map_err(SourceError::Permanent)?,
        };
        let member = &mut self.open.insert(open).member;
        let (client, mut topics) = (member.client.clone(), self.topics.clone());
        topics.push(self.dead_letter_topic.to_string());
        let mut found = tokio::task::spawn_blocking(move || find_topics(&client, &topics)).await?;
        while let Ok(problem) = member.problems.try_recv() {
            if let SourceError::Permanent(_) = problem {
                return Err(problem);
            }
        }
        if self.has_found_topics
            && let Err(SourceError::Permanent(error)) = found
        {
            found = Err(SourceError::Transient(error));
        }
        self.has_found_topics |= found.is_ok();
        found
    }

    async fn next(&mut self) -> Result<Option<(Delivery, KafkaReceipt)>, SourceError> {
        let open = self.open.as_mut().ok_or("not connected")?;
        let ((message, offsets), _room) = tokio::select! {
            biased;
            Some(problem) = open.member.problems.recv() => return Err(problem),
            next = open.member.messages.recv() => next.ok_or("the Kafka client has failed")?,
        };
        let receipt = KafkaReceipt {
            message,
            offsets,
            producer: open.producer.clone(),
            dead_letter_topic: Arc::clone(&self.dead_letter_topic),
        };
        Ok(Some((delivery(&receipt.message), receipt)))
    }

    async fn close(self) {
        if let Some(Open { member, .. }) = self.open {
            drop((member.messages, member.problems));
            let _ = member.ended.await;
        }
    }
}

impl Receipt for KafkaReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        lock(&self.offsets).unsettled.remove(&self.message.offset());
        Ok(())
    }

    async fn dead_letter(
        &self,
        _: &Delivery,
        further: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let mut headers = headers(&self.message)
            .filter(|header| further.iter().all(|(name, _)| *name != header.key))
            .fold(OwnedHeaders::new(), OwnedHeaders::insert);
        for (key, value) in further {
            let value = Some(value);
            headers = headers.insert(Header { key, value });
        }
        let (producer, topic) = (&self.producer, &*self.dead_letter_topic);
        let record = FutureRecord::<[u8], [u8]> {
            key: self.message.key(),
            payload: self.message.payload(),
            headers: Some(headers),
            ..FutureRecord::to(topic)
        };
        let sent = producer.send(record, Duration::ZERO).await;
        sent.map(drop).map_err(|(error, _)| error.into())
    }

    fn is_revoked(&self) -> bool {
        lock(&self.offsets).is_revoked
    }
}

/// Returns a record's headers. Those whose name is not UTF-8 make rdkafka panic, and are skipped.
fn headers(message: &OwnedMessage) -> impl Iterator<Item = Header<'_, &[u8]>> {
    message.headers().into_iter().flat_map(|headers| {
        let get = move |index| catch_unwind(AssertUnwindSafe(|| headers.try_get(index))).ok()?;
        (0..headers.count()).filter_map(get)
    })
}

fn delivery(message: &OwnedMessage) -> Delivery {
    let own = |header: Header<'_, &[u8]>| {
        (
            header.key.to_owned(),
            header.value.unwrap_or_default().to_vec(),
        )
    };
    let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
    let millis = message.timestamp().to_millis();
    Delivery {
        key: message.key().map(<[u8]>::to_vec),
        headers: headers(message).map(own).collect(),
        timestamp: millis.and_then(DateTime::from_timestamp_millis),
        position: Some(format!("kafka:{topic}:{partition}:{offset}")),
        ..Delivery::new(topic, message.payload().unwrap_or_default())
    }
}
