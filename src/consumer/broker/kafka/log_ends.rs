//! Asks the brokers who leads the logs of partitions, and where those logs begin and end.
//!
//! The questions have a client of their own. On the member's client, each would wait behind a
//! fetch, and would keep the member from leaving its group until it was answered.

use std::{collections::HashMap, time::Duration};

use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::unacknowledged::Partition;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A client that belongs to no group, and only asks questions.
pub(super) type Inspector = BaseConsumer<Silent>;

/// The end of each partition. The whole answer is an error if one of the leaders has not replied.
pub(super) type Answer = KafkaResult<HashMap<Partition, KafkaResult<i64>>>;

/// Logs nothing, because the member's client reports the same connection errors.
pub(super) struct Silent;

impl ClientContext for Silent {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for Silent {}

/// Asks for the id of the broker that leads each partition of these topics, where one does.
pub(super) fn leaders<'a>(
    inspector: &Inspector,
    topics: impl IntoIterator<Item = &'a String>,
    timeout: Duration,
) -> KafkaResult<HashMap<Partition, i32>> {
    let mut leaders = HashMap::new();
    for topic in topics {
        let metadata = inspector.fetch_metadata(Some(topic), timeout)?;
        let partitions = metadata.topics().iter().flat_map(|each| each.partitions());
        for found in partitions.filter(|each| each.leader() >= 0) {
            let (topic, number) = (topic.clone(), found.id());
            leaders.insert(Partition { topic, number }, found.leader());
        }
    }
    Ok(leaders)
}

/// Asks for the beginnings or the ends of these partitions. Under the isolation level
/// `read_committed`, a partition ends where a producer's open transaction begins.
pub(super) fn ask<'a>(
    inspector: &Inspector,
    partitions: impl IntoIterator<Item = &'a Partition>,
    edge: Offset,
    timeout: Duration,
) -> Answer {
    let questions = partitions.into_iter().map(|partition| (partition, edge));
    let mut edges = HashMap::new();
    for (partition, found) in ask_at(inspector, questions, timeout)? {
        let missing = KafkaError::OffsetFetch(Code::OffsetNotAvailable);
        edges.insert(partition, found.and_then(|offset| offset.ok_or(missing)));
    }
    Ok(edges)
}

/// Asks for the offset of each partition at a time, if it has one, with one request to each leader.
pub(super) fn ask_at<'a>(
    inspector: &Inspector,
    times: impl Iterator<Item = (&'a Partition, Offset)>,
    timeout: Duration,
) -> KafkaResult<Vec<(Partition, KafkaResult<Option<i64>>)>> {
    let mut question = TopicPartitionList::new();
    for (Partition { topic, number }, time) in times {
        question.add_partition_offset(topic, *number, time)?;
    }

    let mut offsets = Vec::new();
    if question.count() > 0 {
        for element in inspector.offsets_for_times(question, timeout)?.elements() {
            let offset = element.offset().to_raw().filter(|offset| *offset >= 0);
            offsets.push((Partition::of(&element), element.error().map(|()| offset)));
        }
    }
    Ok(offsets)
}
