//! Commits Kafka offsets. No commit passes a record that is not acknowledged yet.
//!
//! 1. [`store_offsets`] feeds the background commit: regularly, at a rebalance and at the end.
//! 2. [`commit_and_wait`] commits before the first record of a new partition or a truncated log.
//! 3. [`commit_end_where_missing`] commits when a group that starts at the end gets a partition.

use std::time::Duration;

use rdkafka::{
    Offset, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::unacknowledged::{Partition, Partitions};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Passes the positions that have changed since the last call to librdkafka, which commits them in
/// the background. A failure is only logged, because it can only cause redeliveries.
pub(super) fn store_offsets<C: ConsumerContext>(client: &BaseConsumer<C>, partitions: &Partitions) {
    for (partition, position) in partitions.take_changed_positions() {
        let topic = partition.topic;
        let partition = partition.number;
        // librdkafka takes the offset of the last processed record, and commits the next one.
        if let Err(error) = client.store_offset(&topic, partition, position - 1) {
            tracing::warn!(
                %error,
                topic,
                partition,
                "could not store a Kafka offset for the next commit, so records that were already \
                 processed may be delivered again"
            );
        }
    }
}

/// Commits a position, and waits for the broker's answer.
///
/// The group's position may be missing or outside the log. Without this commit, the partition's
/// next owner could skip records that are still in progress here.
///
/// This can also move the position back, which librdkafka by itself never does. That is necessary
/// after an unclean election has truncated the log, or after the topic was created again.
pub(super) fn commit_and_wait<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    partition: &Partition,
    offset: i64,
) -> KafkaResult<()> {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(&partition.topic, partition.number, Offset::Offset(offset))?;
    client.commit(&list, CommitMode::Sync)
}

/// Commits the end of each partition in which the group has no position yet. Otherwise the next
/// owner would start at a later end, and skip the records in between.
pub(super) fn commit_end_where_missing<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    assigned: &TopicPartitionList,
) -> KafkaResult<()> {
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
