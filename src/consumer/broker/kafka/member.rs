//! A member of a Kafka consumer group. It polls on a separate thread, so that a slow handler cannot
//! make the group evict the member and reassign its partitions.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, Weak},
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    ClientConfig, ClientContext, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, RDKafkaErrorCode as Code},
    message::{Message, OwnedMessage},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::offsets::{Offsets, Partitions};
use crate::consumer::{BoxError, broker::SourceError, lock};

/// The size of the buffer between the polling thread and the consumer. A message counts as at least
/// a thousandth of it. librdkafka buffers up to 64 MiB more.
const BUFFER_BYTES: usize = 16 << 20;
/// If the buffer stays full for this long, the polling thread pauses its Kafka partitions.
const PAUSE_AFTER: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_millis(100);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fragments of OpenSSL's errors that mean that the client or the broker refused a certificate.
const BAD_CERTIFICATE: [&str; 4] = [
    "verify failed",
    "bad certificate",
    "certificate required",
    "unknown ca",
];

type Fetched = (OwnedMessage, Arc<Offsets>);
type Buffer = mpsc::UnboundedSender<(Fetched, OwnedSemaphorePermit)>;

/// The handle of the polling thread. Dropping it commits the last offsets and leaves the group.
pub(super) struct Member {
    /// A weak reference, because dropping the Kafka client blocks and must not stall an async task.
    pub(super) client: Weak<BaseConsumer<Group>>,
    pub(super) messages: mpsc::UnboundedReceiver<(Fetched, OwnedSemaphorePermit)>,
    pub(super) problems: mpsc::Receiver<SourceError>,
    pub(super) ended: oneshot::Receiver<()>,
}

#[derive(Default)]
pub(super) struct Group {
    partitions: Partitions,
    /// The text of librdkafka's latest error, saved here because `poll` returns only an error code.
    reason: Mutex<String>,
}

impl Member {
    pub(super) fn join(config: &ClientConfig, topics: &[String]) -> Result<Self, BoxError> {
        let consumer = config
            .create_with_context(Group::default())
            .map_err(super::refused)?;
        let consumer: Arc<BaseConsumer<_>> = Arc::new(consumer);
        consumer.subscribe(&topics.iter().map(String::as_str).collect::<Vec<_>>())?;
        let client = Arc::downgrade(&consumer);
        let (send, messages) = mpsc::unbounded_channel();
        let (report, problems) = mpsc::channel(16);
        let (end, ended) = oneshot::channel();
        let work = move || {
            consume(&consumer, &send, &report);
            consumer.context().store_offsets(&consumer);
            consumer.context().partitions.revoke(|_, _| true);
            drop(send);
            leave(&consumer);
            drop(consumer);
            let _ = end.send(());
        };
        thread::Builder::new()
            .name("inboxd-kafka".to_owned())
            .spawn(work)?;
        Ok(Self {
            client,
            messages,
            problems,
            ended,
        })
    }
}

impl Group {
    /// Passes each partition's processed offset to librdkafka, which commits it in the background.
    fn store_offsets(&self, consumer: &BaseConsumer<Self>) {
        for ((topic, partition), offset) in self.partitions.settled() {
            if let Err(error) = consumer.store_offset(&topic, partition, offset - 1) {
                tracing::warn!(%error, topic, partition, "the offset will not be committed");
            }
        }
    }

    /// Classifies a Kafka error as permanent or transient, or `None` if it only needs logging.
    fn classify(&self, error: &KafkaError) -> Option<SourceError> {
        let reason = std::mem::take(&mut *lock(&self.reason));
        let is_permanent = match error.rdkafka_error_code()? {
            Code::AllBrokersDown | Code::UnknownTopicOrPartition => false,
            // These two codes are not always permanent: a broken handshake produces them too.
            Code::Authentication => !reason.contains("Local: "),
            Code::SSL => BAD_CERTIFICATE.iter().any(|text| reason.contains(text)),
            Code::SaslAuthenticationFailed
            | Code::TopicAuthorizationFailed
            | Code::GroupAuthorizationFailed
            | Code::InvalidSessionTimeout
            | Code::InconsistentGroupProtocol
            | Code::AutoOffsetReset
            // Stop on undecodable messages, because librdkafka would skip and so lose them.
            | Code::BadCompression
            | Code::NotImplemented => true,
            _ => {
                tracing::warn!(%error, reason, "Kafka reports a problem");
                return None;
            }
        };
        let error = format!("{error}: {reason}");
        Some(match is_permanent {
            true => SourceError::Permanent(error.into()),
            false => error.into(),
        })
    }
}

impl ClientContext for Group {
    fn error(&self, _: KafkaError, reason: &str) {
        *lock(&self.reason) = reason.to_owned();
    }
}

impl ConsumerContext for Group {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        let Rebalance::Revoke(revoked) = rebalance else {
            return;
        };
        // Resume revoked partitions, or they would still be paused when they are assigned again.
        if let Err(error) = consumer.resume(revoked) {
            tracing::warn!(%error, "revoked partitions stay paused");
        }
        self.store_offsets(consumer);
        self.partitions
            .revoke(|topic, partition| revoked.find_partition(topic, partition).is_some());
    }
}

/// Receives messages until the member is dropped or the client fails.
fn consume(
    consumer: &BaseConsumer<Group>,
    messages: &Buffer,
    problems: &mpsc::Sender<SourceError>,
) {
    let group = consumer.context();
    // Messages that do not fit in the buffer. A new partition can deliver even during a pause.
    let mut unsent = VecDeque::new();
    let room = Arc::new(Semaphore::new(BUFFER_BYTES));
    let (mut is_paused, mut stored_at) = (false, Instant::now());
    while !messages.is_closed() {
        match consumer.poll(POLL_TIMEOUT) {
            Some(Ok(message)) => unsent.push_back(receive(consumer, message.detach())),
            Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => {
                return tracing::warn!(%error, "the Kafka client has failed");
            }
            Some(Err(error)) => match group.classify(&error) {
                Some(error @ SourceError::Permanent(_)) => {
                    return drop(problems.blocking_send(error));
                }
                Some(error) => drop(problems.try_send(error)),
                None => {}
            },
            None => {}
        }
        if stored_at.elapsed() >= POLL_TIMEOUT {
            group.store_offsets(consumer);
            stored_at = Instant::now();
        }
        let max_wait = if is_paused {
            Duration::ZERO
        } else {
            PAUSE_AFTER
        };
        let is_full = !hand_over(&mut unsent, messages, &room, max_wait)
            || is_paused && room.available_permits() < BUFFER_BYTES / 2;
        if is_full || is_paused {
            set_paused(consumer, is_full);
            is_paused = is_full;
        }
    }
}

fn receive(consumer: &BaseConsumer<Group>, message: OwnedMessage) -> Fetched {
    let partition = (message.topic().to_owned(), message.partition());
    let partitions = &consumer.context().partitions;
    let (offsets, was_truncated) = partitions.receive(partition, message.offset());
    if was_truncated {
        commit_back(consumer, &message, lock(&offsets).position());
    }
    (message, offsets)
}

/// Moves messages into the consumer's buffer, and returns `false` if it is still full after
/// `max_wait`. The wait is short because a member that stops polling is evicted from its group.
fn hand_over(
    unsent: &mut VecDeque<Fetched>,
    messages: &Buffer,
    room: &Arc<Semaphore>,
    max_wait: Duration,
) -> bool {
    let start = Instant::now();
    while let Some((message, _)) = unsent.front() {
        let size = message.payload().map_or(0, <[u8]>::len);
        let size = size.clamp(BUFFER_BYTES / 1_000, BUFFER_BYTES) as u32;
        match Arc::clone(room).try_acquire_many_owned(size) {
            Ok(permit) => {
                if let Some(next) = unsent.pop_front() {
                    let _ = messages.send((next, permit));
                }
            }
            Err(_) if start.elapsed() >= max_wait || messages.is_closed() => return false,
            Err(_) => thread::sleep(Duration::from_millis(5)),
        }
    }
    true
}

/// Pauses or resumes all partitions. Pausing is costly: librdkafka discards prefetched messages.
fn set_paused(consumer: &BaseConsumer<Group>, is_paused: bool) {
    let result = consumer
        .assignment()
        .and_then(|partitions| match is_paused {
            true => consumer.pause(&partitions),
            false => consumer.resume(&partitions),
        });
    if let Err(error) = result {
        tracing::warn!(%error, "partitions were not paused or resumed");
    }
}

/// Moves the group's offset back after a log was truncated, by an unclean election or because the
/// topic was created again. librdkafka commits only forward, so after a restart the group would
/// skip the new messages before its old offset.
fn commit_back(consumer: &BaseConsumer<Group>, message: &OwnedMessage, offset: i64) {
    let (topic, partition) = (message.topic(), message.partition());
    tracing::warn!(
        topic,
        partition,
        offset,
        "the log was truncated; the group continues from here"
    );
    let mut list = TopicPartitionList::new();
    let added = list.add_partition_offset(topic, partition, Offset::Offset(offset));
    if let Err(error) = added.and_then(|()| consumer.commit(&list, CommitMode::Async)) {
        tracing::warn!(%error, "the offset was not committed");
    }
}

/// Commits the last offsets and leaves the group, so other members take over without a timeout.
fn leave(consumer: &BaseConsumer<Group>) {
    consumer.unsubscribe();
    let start = Instant::now();
    let has_partitions = || consumer.assignment().is_ok_and(|list| list.count() > 0);
    while has_partitions() && start.elapsed() < LEAVE_TIMEOUT {
        drop(consumer.poll(POLL_TIMEOUT));
    }
}
