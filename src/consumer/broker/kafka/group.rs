//! The callbacks of librdkafka's group member: what happens to offsets at a rebalance, and which
//! errors end the run.

use std::{mem, sync::Mutex};

use rdkafka::{
    ClientConfig, ClientContext, Statistics, TopicPartitionList,
    client::DefaultClientContext,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::{commit_offsets, outages::Outages, unacknowledged::Partitions};
use crate::consumer::{
    broker::{health::Health, source::SourceError},
    lock,
};

/// Fragments of OpenSSL's errors that mean that the client or the broker refused a certificate.
const BAD_CERTIFICATE: [&str; 4] = [
    "verify failed",
    "bad certificate",
    "certificate required",
    "unknown ca",
];

/// The facility of librdkafka's log. Its only warning says that an offset is outside the log, which
/// librdkafka reports in no other way.
const OFFSET_FACILITY: &str = "OFFSET";

pub(super) type Client = BaseConsumer<Group>;

/// The state that the polling thread shares with librdkafka's callbacks.
pub(super) struct Group {
    pub(super) partitions: Partitions,
    pub(super) outages: Outages,
    /// Whether a partition without a committed position is read from its end.
    starts_at_end: bool,
    /// The text of librdkafka's latest error, saved here because `poll` returns only an error code.
    latest_error_text: Mutex<String>,
}

impl Group {
    pub(super) fn new(config: &ClientConfig, health: Health) -> Self {
        // librdkafka accepts three names for the end of a partition.
        let reset = config.get("auto.offset.reset").unwrap_or_default();
        Self {
            partitions: Partitions::default(),
            outages: Outages::new(health),
            starts_at_end: matches!(reset.to_lowercase().as_str(), "latest" | "largest" | "end"),
            latest_error_text: Mutex::default(),
        }
    }

    /// Classifies a Kafka error as permanent or transient, or `None` if it only needs logging.
    /// This takes the saved text of the error, so call it once for each error.
    pub(super) fn take_error(&self, error: &KafkaError) -> Option<SourceError> {
        let reason = mem::take(&mut *lock(&self.latest_error_text));
        let is_permanent = match error.rdkafka_error_code()? {
            Code::AllBrokersDown | Code::UnknownTopicOrPartition => false,
            // A broken handshake produces the next two codes too, and only the text tells them
            // apart. librdkafka begins the errors that no broker has sent with "Local: ".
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
            // librdkafka recovers from the other errors by itself.
            _ => {
                tracing::warn!(%error, reason, "the Kafka client reported an error, and continues");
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

    /// Warns that a partition's offset was reset. `details` names the partition and the offset.
    fn warn_about_reset(&self, details: &str) {
        let consequence = if self.starts_at_end {
            "The consumer skips to the end of the log, so the records that the log still has are \
             not processed. To process them, reset the group's offset, and set auto.offset.reset \
             to earliest"
        } else {
            "The consumer continues with the oldest record in the log. If Kafka has deleted \
             records that were not processed yet, raise the topic's retention"
        };
        tracing::warn!(
            details,
            "the consumer group's offset is outside the log of a Kafka partition. {consequence}"
        );
    }

    /// Stores the last offsets of the revoked partitions, and stops tracking them.
    fn revoke_partitions(&self, client: &Client, revoked: &TopicPartitionList) {
        // Resume revoked partitions, or they would still be paused when they are assigned again.
        if let Err(error) = client.resume(revoked) {
            tracing::warn!(
                %error,
                "could not resume the revoked Kafka partitions, so they may still be paused when \
                 they are assigned to this consumer again"
            );
        }
        // Store the offsets first, because revoking forgets them.
        commit_offsets::store_offsets(client, &self.partitions);
        self.partitions.revoke(|partition| {
            let found = revoked.find_partition(&partition.topic, partition.number);
            found.is_some()
        });
    }
}

impl ClientContext for Group {
    /// Saves the text of the error for [`Group::take_error`].
    fn error(&self, _: KafkaError, reason: &str) {
        *lock(&self.latest_error_text) = reason.to_owned();
    }

    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        if matches!(level, RDKafkaLogLevel::Warning) && facility == OFFSET_FACILITY {
            self.warn_about_reset(message);
        } else {
            DefaultClientContext.log(level, facility, message);
        }
    }

    fn stats(&self, statistics: Statistics) {
        self.outages.record_statistics(statistics);
    }
}

impl ConsumerContext for Group {
    /// Receives the result of each background commit, which can also fail for only some partitions.
    fn commit_callback(&self, result: KafkaResult<()>, offsets: &TopicPartitionList) {
        let check_partitions = |()| offsets.elements().iter().try_for_each(|each| each.error());
        let error = result.and_then(check_partitions).err();
        self.outages
            .record_commit(error.and_then(|error| error.rdkafka_error_code()));
    }

    /// Secures the offsets before librdkafka changes the assignment.
    fn pre_rebalance(&self, client: &Client, rebalance: &Rebalance<'_>) {
        match rebalance {
            Rebalance::Assign(assigned) if self.starts_at_end => {
                if let Err(error) = commit_offsets::commit_end_where_missing(client, assigned) {
                    tracing::warn!(
                        %error,
                        "could not commit a starting offset for the newly assigned Kafka \
                         partitions; each offset will be committed when the first record of its \
                         partition arrives"
                    );
                }
            }
            Rebalance::Revoke(revoked) => self.revoke_partitions(client, revoked),
            Rebalance::Assign(_) | Rebalance::Error(_) => {}
        }
    }
}
