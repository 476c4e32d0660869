//! Kafka: a member of a consumer group, on a thread of its own.
//!
//! The thread polls whatever the handlers do, so that a slow one does not cost the member its
//! partitions. It hands librdkafka the offsets before which every message is settled, and
//! librdkafka commits only those, while the partition is assigned.

mod offsets;

use std::{
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    ClientConfig, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer},
    error::KafkaError,
    message::{Header, Headers, Message, OwnedHeaders, OwnedMessage},
    producer::{FutureProducer, FutureRecord},
};
use tokio::sync::{mpsc, oneshot};

use self::offsets::{Group, Offsets};
use super::{BoxError, Delivery, REASON_HEADER, Receipt, Source};

/// The messages that wait for a handler, beside those that librdkafka has fetched.
const BUFFER: usize = 1_000;
/// How long the thread waits for a place in the buffer before it pauses the partitions.
const PAUSE_AFTER: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A topic of Kafka, consumed as a member of a group.
///
/// After a crash, up to a second of messages is delivered again, as duplicates. The client is
/// librdkafka; add `rdkafka` to your own dependencies to enable its features, such as `ssl` or
/// `zstd`.
pub struct KafkaSource {
    config: ClientConfig,
    topic: String,
    dead_letters: DeadLetters,
    member: Option<Member>,
}

#[derive(Clone)]
struct DeadLetters {
    producer: FutureProducer,
    topic: String,
}

struct Member {
    messages: mpsc::Receiver<(OwnedMessage, Arc<Offsets>)>,
    ended: oneshot::Receiver<()>,
}

/// The right to settle a delivery. It has no effect once the partition was revoked.
pub struct KafkaReceipt {
    message: OwnedMessage,
    offsets: Arc<Offsets>,
    dead_letters: DeadLetters,
}

impl KafkaSource {
    /// An existing topic. The settings are those of librdkafka; `bootstrap.servers` and `group.id`
    /// are required. Messages that cannot be processed go to `dead_letter_topic`.
    ///
    /// # Errors
    /// If librdkafka refuses the settings.
    pub fn new<K: Into<String>, V: Into<String>>(
        settings: impl IntoIterator<Item = (K, V)>,
        topic: impl Into<String>,
        dead_letter_topic: impl Into<String>,
    ) -> Result<Self, BoxError> {
        let settings = settings
            .into_iter()
            .map(|(key, value)| (key.into(), value.into()));
        let mut config: ClientConfig = settings.collect();
        let dead_letters = DeadLetters {
            producer: config.create()?,
            topic: dead_letter_topic.into(),
        };
        if config.get("auto.offset.reset").is_none() {
            // The default skips the messages from before the group.
            config.set("auto.offset.reset", "earliest");
        }
        // Commits the offsets that are handed to it each second, and no others.
        config
            .set("enable.auto.commit", "true")
            .set("auto.commit.interval.ms", "1000");
        config.set("enable.auto.offset.store", "false");
        Ok(Self {
            config,
            topic: topic.into(),
            dead_letters,
            member: None,
        })
    }

    fn join(&self) -> Result<Member, BoxError> {
        let group = Group {
            topic: self.topic.clone(),
            partitions: Mutex::default(),
        };
        let consumer = self
            .config
            .create_with_context::<_, BaseConsumer<_>>(group)?;
        consumer.subscribe(&[&self.topic])?;
        let (sender, messages) = mpsc::channel(BUFFER);
        let (end, ended) = oneshot::channel();
        let work = move || {
            consume(&consumer, &sender);
            leave(&consumer);
            drop(consumer);
            let _ = end.send(());
        };
        thread::Builder::new()
            .name("inboxd-kafka".to_owned())
            .spawn(work)?;
        Ok(Member { messages, ended })
    }
}

impl Source for KafkaSource {
    type Receipt = KafkaReceipt;

    async fn next(&mut self, _: usize) -> Result<Option<(Delivery, KafkaReceipt)>, BoxError> {
        let member = match self.member.take() {
            Some(member) => member,
            None => self.join()?,
        };
        let Some((message, offsets)) = self.member.insert(member).messages.recv().await else {
            // The next call joins the group again.
            self.member = None;
            return Err("the Kafka client has failed".into());
        };
        let receipt = KafkaReceipt {
            message,
            offsets,
            dead_letters: self.dead_letters.clone(),
        };
        Ok(Some((delivery(&receipt.message), receipt)))
    }

    async fn close(self) {
        if let Some(Member { messages, ended }) = self.member {
            // Ends the thread, which commits the last offsets and leaves the group.
            drop(messages);
            let _ = ended.await;
        }
    }
}

impl Receipt for KafkaReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        self.offsets.lock().unsettled.remove(&self.message.offset());
        Ok(())
    }

    async fn dead_letter(&self, _: &Delivery, reason: &str) -> Result<(), BoxError> {
        let own = self.message.headers().into_iter().flat_map(Headers::iter);
        let headers = own
            .fold(OwnedHeaders::new(), OwnedHeaders::insert)
            .insert(Header {
                key: REASON_HEADER,
                value: Some(reason),
            });
        let record = FutureRecord::<[u8], [u8]> {
            key: self.message.key(),
            payload: self.message.payload(),
            headers: Some(headers),
            ..FutureRecord::to(&self.dead_letters.topic)
        };
        let sent = self
            .dead_letters
            .producer
            .send(record, Duration::ZERO)
            .await;
        sent.map(drop).map_err(|(error, _)| error.into())
    }
}

fn delivery(message: &OwnedMessage) -> Delivery {
    let headers = message.headers().into_iter().flat_map(Headers::iter);
    let text = |header: Header<'_, &[u8]>| {
        let value = String::from_utf8(header.value?.to_vec()).ok()?;
        Some((header.key.to_owned(), value))
    };
    let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
    Delivery {
        topic: topic.to_owned(),
        payload: message.payload().unwrap_or_default().to_vec(),
        headers: headers.filter_map(text).collect(),
        id_property: None,
        position: Some(format!("kafka:{topic}:{partition}:{offset}")),
    }
}

/// Receives messages until the source is dropped or the client fails.
fn consume(consumer: &BaseConsumer<Group>, messages: &mpsc::Sender<(OwnedMessage, Arc<Offsets>)>) {
    let mut is_paused = false;
    while !messages.is_closed() {
        match consumer.poll(POLL_TIMEOUT) {
            Some(Ok(message)) => {
                let message = message.detach();
                let (offsets, was_truncated) = consumer
                    .context()
                    .receive(message.partition(), message.offset());
                if was_truncated {
                    commit_back(consumer, &message, offsets.lock().position());
                }
                // There is a place, unless a partition that was just assigned brings messages in
                // spite of the pause.
                let _ = messages.blocking_send((message, offsets));
            }
            Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => {
                tracing::warn!(%error, "the Kafka client has failed and joins its group again");
                return;
            }
            // The client recovers by itself.
            Some(Err(error)) => tracing::warn!(%error, "Kafka reports a problem"),
            None => {}
        }
        consumer.context().store_offsets(consumer, |_| true);
        let is_full = if is_paused {
            messages.capacity() < BUFFER / 2
        } else {
            !has_place(messages)
        };
        if is_full || is_paused {
            let set = if is_full {
                BaseConsumer::pause
            } else {
                BaseConsumer::resume
            };
            if let Err(error) = consumer
                .assignment()
                .and_then(|partitions| set(consumer, &partitions))
            {
                tracing::warn!(%error, "partitions were not paused or resumed");
            }
            is_paused = is_full;
        }
    }
}

/// Waits until the buffer has a place, but not for long: the member must poll to stay in its group.
/// Then the partitions are paused. That is the last resort, because librdkafka discards what it has
/// fetched of a paused partition.
fn has_place<T>(messages: &mpsc::Sender<T>) -> bool {
    let start = Instant::now();
    while messages.capacity() == 0 && !messages.is_closed() {
        if start.elapsed() > PAUSE_AFTER {
            return false;
        }
        thread::sleep(Duration::from_millis(1));
    }
    true
}

/// Tells the group that the log of a partition was cut, by an unclean election or because the topic
/// was created again. librdkafka itself commits only forward, and after a restart the group would
/// skip what is new before its old offset.
fn commit_back(consumer: &BaseConsumer<Group>, message: &OwnedMessage, offset: i64) {
    let (topic, partition) = (message.topic(), message.partition());
    tracing::warn!(
        topic,
        partition,
        offset,
        "the log was cut; the group continues from here"
    );
    let mut list = TopicPartitionList::new();
    let added = list.add_partition_offset(topic, partition, Offset::Offset(offset));
    if let Err(error) = added.and_then(|()| consumer.commit(&list, CommitMode::Async)) {
        tracing::warn!(%error, "the offset was not committed");
    }
}

/// Commits the last offsets and returns the partitions to the group, so that others need not wait
/// for a timeout.
fn leave(consumer: &BaseConsumer<Group>) {
    consumer.unsubscribe();
    let start = Instant::now();
    while !consumer.context().partitions().is_empty() && start.elapsed() < LEAVE_TIMEOUT {
        drop(consumer.poll(POLL_TIMEOUT));
    }
}
