//! Consumes from Kafka. An offset is committed only when all earlier messages are processed or
//! dead-lettered, so a partition's next owner receives every unfinished message again, in order.

mod bookmarks;
mod buffer;
mod commit_offsets;
mod cursor;
mod errors;
mod group;
mod log_watch;
mod member;
mod metadata;
mod native;
mod outages;
mod partition;
mod poller;
mod record;
mod renewable;
mod settings;
mod stalls;
mod starts;
mod survey;
mod suspensions;
mod topic_ids;
mod topics;
mod unacknowledged;

use std::{fmt, sync::Arc, thread, time::Duration};

use rdkafka::{
    error::{KafkaError, RDKafkaErrorCode as Code},
    producer::FutureProducer,
};
use tokio::{runtime::Handle, sync::oneshot};

use self::{
    group::Group, member::Member, outages::Outages, record::Origin, renewable::Renewable,
    settings::Settings, survey::Silent, unacknowledged::Ticket,
};
use super::{
    delivery::RawDelivery,
    health::Health,
    source::{Demand, Receipt, Received, Source, SourceError},
};
use crate::consumer::BoxError;

/// A source of messages that reads Kafka topics as a member of a consumer group. Records that have
/// the same key are processed in order.
///
/// After a crash or a rebalance, Kafka delivers the records of a partition again, starting with the
/// first one that was not finished. The inbox skips the later records that were already processed.
/// This holds as long as no record has waited for longer than the inbox's retention period.
///
/// A dead-lettered record is delivered again too, if an earlier record of its partition was not
/// finished. It then [runs out of order](super#dead-letters).
///
/// # Offsets
/// With `auto.offset.reset = latest`, the source commits the end of a partition as soon as the
/// group is first assigned that partition. A restart therefore skips no records, as long as the
/// committed offset is still in the log.
///
/// If the topic's retention has deleted the record at that offset, the source logs a warning, and
/// `auto.offset.reset` decides what happens:
///
/// | Value | What the source does |
/// | --- | --- |
/// | `earliest` (the default) | It continues with the oldest record that the log still has. |
/// | `latest` | It continues at the end, and **skips all records that the log still has**. |
/// | `error` | It stops with an error instead, as it does for a group that has no offset yet. |
///
/// The source also notices if an unclean leader election cuts a log, or if a topic is created
/// again while it runs. It then logs a warning, and continues at the cut or at the beginning of the
/// new topic. If a start could skip records or repeat forgotten ones, it halts the partition, and
/// the consumer is [paused](super::Status::Paused) until you reset the group's offset. For this, it
/// uses the metadata of the group's offsets.
///
/// # Examples
/// For TLS and SCRAM, enable the feature `kafka-tls` of inboxd. For Kerberos or OIDC, add `rdkafka`
/// 0.40 to your own dependencies, and enable its feature `gssapi` (for Kerberos) or `curl` (for
/// OIDC). These two are not tested.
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
    settings: Settings,
    topics: Vec<String>,
    dead_letter_topic: Arc<str>,
    clients: Option<Clients>,
    /// Once the topics were found, "unknown topic" is retried. A restarting broker can report it.
    has_found_topics: bool,
    health: Health,
}

struct Clients {
    member: Member,
    /// The producer of dead letters.
    producer: Arc<Renewable<FutureProducer>>,
}

impl KafkaSource {
    /// Creates a source that reads `topics`, and moves messages that cannot be processed to
    /// `dead_letter_topic`. All of these topics must already exist, and patterns are not supported.
    ///
    /// `settings` are pairs of a librdkafka setting's name and its value. `bootstrap.servers` and
    /// `group.id` are required. Unlike in librdkafka, `auto.offset.reset` is `earliest` by default,
    /// `check.crcs` is `true`, and the queue of fetched records is shorter. Do not take the
    /// settings from `ClientConfig::config_map`, which hides passwords. The source overrides
    /// `enable.auto.commit`, `enable.auto.offset.store` and `statistics.interval.ms`. A dead letter
    /// always waits for all in-sync replicas, whatever `acks` says. Its producer also ignores
    /// the settings for transactions, idempotence, buffering and delivery reports.
    ///
    /// This function does not connect to Kafka. An invalid setting, a missing topic or a compacted
    /// dead-letter topic is reported as an error by [`Consumer::run`](super::Consumer::run).
    pub fn new(
        settings: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
        topics: impl IntoIterator<Item = impl Into<String>>,
        dead_letter_topic: impl Into<String>,
    ) -> Self {
        Self {
            settings: Settings::new(settings),
            topics: topics.into_iter().map(Into::into).collect(),
            dead_letter_topic: Arc::from(dead_letter_topic.into()),
            clients: None,
            has_found_topics: false,
            health: Health::default(),
        }
    }

    fn check_settings(&self) -> Result<(), BoxError> {
        let topic = self.dead_letter_topic.to_string();
        if self.topics.contains(&topic) {
            return Err(format!(
                "the dead-letter topic {topic:?} is also one of the topics to consume; use a \
                 separate topic for dead letters"
            )
            .into());
        }
        if self.topics.is_empty() {
            return Err("the list of topics that was given to KafkaSource::new is empty".into());
        }
        for topic in self.topics.iter().chain([&topic]) {
            topics::check_name(topic)?;
        }
        if self.settings.has_unusable_client_id() {
            let reason = "the Kafka setting client.id must not contain a backslash, a double quote \
                or a control character, because librdkafka's statistics would be unreadable";
            return Err(reason.into());
        }
        match self.settings.missing() {
            Some(name) => Err(format!("the required Kafka setting {name} is missing").into()),
            None => Ok(()),
        }
    }

    /// Creates the clients, which connect in the background.
    fn create_clients(&self) -> Result<Clients, BoxError> {
        self.check_settings()?;
        let settings = &self.settings;
        let producer = Renewable::new(settings.for_producer(), |config| config.create());
        let producer = producer.map_err(describe_refusal)?;
        let inspector = Renewable::new(settings.for_inspector(), |config| {
            config.create_with_context(Silent)
        });
        let inspector = inspector.map_err(describe_refusal)?;

        let topics = self.topics.iter().cloned().collect();
        let outages = Outages::new(settings, self.health.clone());
        let group = Group::new(settings, &topics, inspector, outages);
        self.health.set_joining(true);
        let member = Member::start(group.join().map_err(describe_refusal)?)?;
        Ok(Clients { member, producer })
    }

    /// Refuses a compacted topic for dead letters. Only warns if the topic cannot be inspected.
    async fn check_dead_letter_topic(&self) -> Result<(), SourceError> {
        let config = self.settings.for_inspector();
        let topic = &*self.dead_letter_topic;
        let name = topic.to_owned();
        let runtime = Handle::current();
        match on_own_thread(move || topics::cleanup_policy(&config, &name, &runtime)).await? {
            Some(policy) if policy.contains("compact") => {
                return Err(SourceError::permanent(format!(
                    "the dead-letter topic {topic:?} is compacted, so Kafka would keep only the \
                     last dead letter of each key; set its cleanup.policy to delete"
                )));
            }
            Some(_) => {}
            None => tracing::warn!(
                topic,
                "the consumer cannot check whether the dead-letter topic is compacted, which would \
                 lose dead letters; grant its Kafka user DescribeConfigs on the topic"
            ),
        }
        Ok(())
    }
}

/// The output omits the librdkafka settings, because they can contain a password.
impl fmt::Debug for KafkaSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSource")
            .field("topics", &self.topics)
            .field("dead_letter_topic", &self.dead_letter_topic)
            .finish_non_exhaustive()
    }
}

impl Source for KafkaSource {
    const SYSTEM: &'static str = "kafka";

    type Receipt = KafkaReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        let clients = match self.clients.take() {
            // An existing member reconnects automatically, and may keep its partitions.
            Some(clients) => clients,
            None => self.create_clients().map_err(SourceError::Permanent)?,
        };
        let clients = self.clients.insert(clients);

        let inspector = clients.member.inspector.clone();
        let mut topics = self.topics.clone();
        topics.push(self.dead_letter_topic.to_string());
        let lookup = on_own_thread(move || {
            let inspector = inspector.upgrade().ok_or("the Kafka client has failed")?;
            topics::check_existence(&inspector.get(), &topics)
        });
        let lookup = lookup.await?;
        // The lookup shows whether the brokers are reachable now, so earlier transient errors are
        // out of date. A permanent one, such as a wrong password, explains a failed lookup.
        clients.member.clear_transient_errors()?;

        match lookup {
            Ok(()) if self.has_found_topics => Ok(()),
            Ok(()) => {
                self.check_dead_letter_topic().await?;
                self.has_found_topics = true;
                Ok(())
            }
            // A restarting broker can report a topic as unknown although it exists.
            Err(SourceError::Permanent(error)) if self.has_found_topics => {
                Err(SourceError::Transient(error))
            }
            Err(error) => Err(error),
        }
    }

    async fn next(&mut self) -> Result<Option<Received<KafkaReceipt>>, SourceError> {
        let clients = self.clients.as_mut().ok_or("not connected to Kafka")?;
        let record = clients.member.next().await?;
        let receipt = KafkaReceipt {
            origin: record.origin,
            ticket: record.ticket,
            producer: Arc::clone(&clients.producer),
            dead_letter_topic: Arc::clone(&self.dead_letter_topic),
        };
        Ok(Some(Received::new(record.delivery, receipt)))
    }

    async fn close(self) {
        if let Some(Clients { member, .. }) = self.clients {
            member.leave().await;
        }
    }

    fn set_health(&mut self, health: Health) {
        self.health = health;
    }
}

/// The [`Receipt`] for one Kafka record, with which the record is acknowledged or copied to the
/// dead-letter topic.
///
/// An acknowledgement is ignored once the record's partition has been revoked from this consumer.
pub struct KafkaReceipt {
    origin: Origin,
    ticket: Ticket,
    producer: Arc<Renewable<FutureProducer>>,
    dead_letter_topic: Arc<str>,
}

impl fmt::Debug for KafkaReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaReceipt")
            .field("partition", &self.origin.partition)
            .field("offset", &self.origin.offset)
            .finish_non_exhaustive()
    }
}

impl Receipt for KafkaReceipt {
    /// Marks the record as finished, without contacting Kafka. A background thread commits its
    /// offset once all earlier records of the partition have been acknowledged too.
    async fn ack(self) -> Result<(), BoxError> {
        self.ticket.acknowledge();
        Ok(())
    }

    async fn dead_letter(
        &self,
        delivery: &RawDelivery,
        extra_headers: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let topic = &self.dead_letter_topic;
        let copy = record::dead_letter(topic, delivery, &self.origin, extra_headers);
        // Fail at once if the producer's queue is full. The consumer retries the dead letter.
        let queue_timeout = Duration::ZERO;
        let producer = self.producer.get();
        let Err((error, _unsent)) = producer.send(copy, queue_timeout).await else {
            return Ok(());
        };
        if error.rdkafka_error_code() == Some(Code::MessageTimedOut) {
            // Creating and dropping a client both block.
            let renewable = Arc::clone(&self.producer);
            on_own_thread(move || renewable.renew(&producer)).await?;
        }
        Err(error.into())
    }

    fn is_revoked(&self) -> bool {
        self.ticket.is_revoked()
    }
}

/// Describes a setting that librdkafka refuses, without its value, which may be a password.
fn describe_refusal(error: KafkaError) -> String {
    let reason = match error {
        KafkaError::ClientConfig(_, reason, key, _) => {
            format!("invalid Kafka setting {key}: {reason}")
        }
        error => error.to_string(),
    };
    let is_about_tls = reason.contains("SSL") || reason.contains("SASL");
    if is_about_tls && !cfg!(feature = "kafka-tls") {
        return format!("{reason}; to use TLS or SCRAM, enable the feature `kafka-tls` of inboxd");
    }
    reason
}

/// Runs a request that blocks. Unlike with `spawn_blocking`, the runtime does not wait for it when
/// the process ends.
async fn on_own_thread<T: Send + 'static>(
    request: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BoxError> {
    let (reply, answer) = oneshot::channel();
    thread::Builder::new()
        .name("inboxd-lookup".to_owned())
        .spawn(move || {
            let _ = reply.send(request());
        })?;
    Ok(answer.await?)
}
