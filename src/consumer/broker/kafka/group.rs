//! The callbacks of librdkafka's group member: what happens to offsets at a rebalance, and which
//! errors end the run.

use std::{mem, sync::Mutex, time::Duration};

use rdkafka::{
    ClientConfig, ClientContext, Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::offsets::Partitions;
use crate::consumer::{broker::source::SourceError, lock};

/// Fragments of OpenSSL's errors that mean that the client or the broker refused a certificate.
const BAD_CERTIFICATE: [&str; 4] = [
    "verify failed",
    "bad certificate",
    "certificate required",
    "unknown ca",
];

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type Client = BaseConsumer<Group>;

/// The state that the polling thread shares with librdkafka's callbacks.
pub(super) struct Group {
    pub(super) partitions: Partitions,
    /// Whether a partition without a committed position is read from its end.
    starts_at_end: bool,
    /// The text of librdkafka's latest error, saved here because `poll` returns only an error code.
    reason: Mutex<String>,
}

impl Group {
    pub(super) fn new(config: &ClientConfig) -> Self {
        let reset = config.get("auto.offset.reset").unwrap_or_default();
        Self {
            partitions: Partitions::default(),
            starts_at_end: matches!(reset.to_lowercase().as_str(), "latest" | "largest" | "end"),
            reason: Mutex::default(),
        }
    }

    /// Passes each partition's processed offset to librdkafka, which commits it in the background.
    pub(super) fn store_offsets(&self, client: &Client) {
        for (partition, position) in self.partitions.take_changed_positions() {
            let topic = partition.topic;
            let partition = partition.number;
            // librdkafka takes the offset of the last processed record, and commits the next one.
            if let Err(error) = client.store_offset(&topic, partition, position - 1) {
                tracing::warn!(%error, topic, partition, "the offset will not be committed");
            }
        }
    }

    /// Classifies a Kafka error as permanent or transient, or `None` if it only needs logging.
    pub(super) fn classify(&self, error: &KafkaError) -> Option<SourceError> {
        let reason = mem::take(&mut *lock(&self.reason));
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
            | Code::AutoOffsetReset => true,
            // Stop on undecodable messages, because librdkafka would skip and so lose them.
            Code::BadCompression | Code::NotImplemented => true,
            _ => {
                tracing::warn!(%error, reason, "Kafka reports a problem");
                return None;
            }
        };

        let error = format!("{error}: {reason}").into();
        if is_permanent {
            Some(SourceError::Permanent(error))
        } else {
            Some(SourceError::Transient(error))
        }
    }

    fn give_up(&self, client: &Client, revoked: &TopicPartitionList) {
        // Resume revoked partitions, or they would still be paused when they are assigned again.
        if let Err(error) = client.resume(revoked) {
            tracing::warn!(%error, "revoked partitions stay paused");
        }
        self.store_offsets(client);
        self.partitions.revoke(|partition| {
            let found = revoked.find_partition(&partition.topic, partition.number);
            found.is_some()
        });
    }
}

impl ClientContext for Group {
    fn error(&self, _: KafkaError, reason: &str) {
        *lock(&self.reason) = reason.to_owned();
    }
}

impl ConsumerContext for Group {
    fn pre_rebalance(&self, client: &Client, rebalance: &Rebalance<'_>) {
        match rebalance {
            Rebalance::Assign(assigned) if self.starts_at_end => {
                if let Err(error) = commit_missing_positions(client, assigned) {
                    tracing::warn!(%error, "new partitions get a position with their first record");
                }
            }
            Rebalance::Revoke(revoked) => self.give_up(client, revoked),
            Rebalance::Assign(_) | Rebalance::Error(_) => {}
        }
    }
}

/// Commits the end of each partition in which the group has no position yet. Otherwise the next
/// owner would start at a later end, and skip the records in between.
fn commit_missing_positions(client: &Client, assigned: &TopicPartitionList) -> KafkaResult<()> {
    if assigned.count() == 0 {
        return Ok(());
    }
    let committed = client.committed_offsets(assigned.clone(), REQUEST_TIMEOUT)?;

    let mut ends = TopicPartitionList::new();
    for position in committed.elements() {
        // After an error the offset is invalid too, although the group may have a position.
        position.error()?;
        if position.offset() == Offset::Invalid {
            let topic = position.topic();
            let partition = position.partition();
            let (_start, end) = client.fetch_watermarks(topic, partition, REQUEST_TIMEOUT)?;
            ends.add_partition_offset(topic, partition, Offset::Offset(end))?;
        }
    }

    if ends.count() > 0 {
        client.commit(&ends, CommitMode::Sync)?;
    }
    Ok(())
}
