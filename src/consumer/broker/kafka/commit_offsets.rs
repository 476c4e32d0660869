//! Commits Kafka offsets. No commit passes a record that is not acknowledged yet.
//!
//! 1. [`store_offsets`] feeds the background commit: regularly, at a rebalance and at the end.
//! 2. [`commit`] is called at the first record of a new partition or a truncated log.
//! 3. [`move_back_where_ahead`] repeats that commit if the background commit cannot replace it.
//! 4. [`commit_end_where_missing`] commits when a group that starts at the end gets a partition.
//!
//! None of them waits for the answer to a commit, which would stop the polling of all partitions
//! while commits fail. librdkafka logs a failure, and the health follows the background commit.
//! A rebalance can still wait for the broker, because [`commit_end_where_missing`] reads offsets.

use std::time::Duration;

use rdkafka::{
    Offset, Statistics, TopicPartitionList,
    consumer::{BaseConsumer, CommitMode, Consumer, ConsumerContext},
    error::KafkaResult,
};

use super::{
    log_ends,
    unacknowledged::{Partition, Partitions},
};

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

/// Commits a position at once. The group's position may be missing or outside the log, and the
/// partition's next owner could then skip records that are still in progress here.
pub(super) fn commit<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    partition: &Partition,
    offset: i64,
) {
    let mut list = TopicPartitionList::new();
    let result = list
        .add_partition_offset(&partition.topic, partition.number, Offset::Offset(offset))
        .and_then(|()| client.commit(&list, CommitMode::Async));
    if let Err(error) = result {
        tracing::warn!(%error, "could not commit the offset of {partition}");
    }
}

/// Moves the group's position back wherever it is ahead of this member's, which the background
/// commit never does. That is necessary after an unclean election has truncated the log, or after
/// the topic was created again.
pub(super) fn move_back_where_ahead<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    statistics: &Statistics,
    assigned: &[Partition],
) {
    for partition in assigned {
        if let Some(facts) = partition.facts(statistics)
            && (0..facts.committed_offset).contains(&facts.stored_offset)
        {
            commit(client, partition, facts.stored_offset);
        }
    }
}

/// Commits the end of each partition in which the group has no position yet. Otherwise the next
/// owner would start at a later end, and skip the records in between.
///
/// librdkafka reads the position only after this commit has ended. `fetch_wait` is the time for
/// which a request can wait behind a fetch.
pub(super) fn commit_end_where_missing<C: ConsumerContext>(
    client: &BaseConsumer<C>,
    assigned: &TopicPartitionList,
    fetch_wait: Duration,
) -> KafkaResult<()> {
    if assigned.count() == 0 {
        return Ok(());
    }
    let committed = client.committed_offsets(assigned.clone(), REQUEST_TIMEOUT)?;

    let mut missing = Vec::new();
    for position in committed.elements() {
        // After an error the offset is invalid too, although the group may have a position.
        position.error()?;
        if position.offset() == Offset::Invalid {
            missing.push(Partition::of(&position));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }

    let mut ends = TopicPartitionList::new();
    for (Partition { topic, number }, end) in
        log_ends::ask(client, &missing, REQUEST_TIMEOUT + fetch_wait)?
    {
        // A partition without a leader must not keep the others from being committed.
        let offset = end.ok();
        tracing::warn!(
            topic,
            partition = number,
            offset,
            "the consumer group has no offset in a Kafka partition, and starts at its end because \
             auto.offset.reset is latest; earlier records are not processed"
        );
        if let Some(offset) = offset {
            ends.add_partition_offset(&topic, number, Offset::Offset(offset))?;
        }
    }
    client.commit(&ends, CommitMode::Async)
}
