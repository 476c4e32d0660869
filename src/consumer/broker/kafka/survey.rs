//! Asks the brokers for the facts about logs: where they begin and end, the epochs of their
//! leaders, and the ids of their topics. No question makes a broker read a log.
//!
//! The questions have a client of their own. On the member's client, each would wait behind a
//! fetch, and would keep the member from leaving its group until it was answered.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use rdkafka::{
    ClientContext, Offset, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};
use uuid::Uuid;

use super::{native, partition::Partition};

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A client that belongs to no group, and only asks questions.
pub(super) type Inspector = BaseConsumer<Silent>;

/// Logs nothing, because the member's client reports the same connection errors.
pub(super) struct Silent;

impl ClientContext for Silent {
    fn log(&self, _: RDKafkaLogLevel, _: &str, _: &str) {}

    fn error(&self, _: KafkaError, _: &str) {}
}

impl ConsumerContext for Silent {}

/// What the leader of a partition says about its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Log {
    pub(super) oldest: i64,
    /// Under the isolation level `read_committed`, this is where an open transaction begins.
    pub(super) end: i64,
    pub(super) leader_epoch: Option<i32>,
}

/// The answers to one round of questions.
pub(super) struct Survey {
    pub(super) asked_at: Instant,
    /// The partitions whose leader has answered. `None` means that a partition has no leader.
    pub(super) logs: HashMap<Partition, Option<Log>>,
    /// An id is nil if the broker has no ids.
    pub(super) topic_ids: HashMap<String, Uuid>,
    /// Why a broker has not answered. The answers of the others still count.
    pub(super) error: Option<KafkaError>,
}

impl Survey {
    pub(super) fn empty() -> Self {
        Self {
            asked_at: Instant::now(),
            logs: HashMap::new(),
            topic_ids: HashMap::new(),
            error: None,
        }
    }

    /// Asks about the topics of a subscription, and about some of their partitions.
    pub(super) fn take(
        inspector: &Inspector,
        topics: &BTreeSet<String>,
        partitions: Vec<Partition>,
    ) -> Self {
        let mut survey = Self::empty();
        let leaders = match leaders(inspector, topics) {
            Ok(leaders) => leaders,
            Err(error) => {
                survey.error = Some(error);
                return survey;
            }
        };

        let mut by_leader: HashMap<i32, Vec<Partition>> = HashMap::new();
        for partition in partitions {
            match leaders.get(&partition) {
                Some(leader) => by_leader.entry(*leader).or_default().push(partition),
                None => drop(survey.logs.insert(partition, None)),
            }
        }
        // Each leader is asked alone, because one broker would fail a request to all.
        let mut reachable = None;
        for (leader, led) in by_leader {
            match survey.add_logs(inspector, &led) {
                Ok(()) => reachable = Some(leader),
                Err(error) => survey.error = Some(error),
            }
        }

        // The ids come last, so that the log of a new topic is never taken for that of the old one.
        if let Some(broker) = reachable.or(leaders.into_values().next()) {
            match native::topic_ids(inspector.client(), broker, topics, REQUEST_TIMEOUT) {
                Ok(ids) => survey.topic_ids = ids,
                Err(error) => survey.error = Some(error),
            }
        }
        survey
    }

    pub(super) fn log(&self, partition: &Partition) -> Option<Log> {
        *self.logs.get(partition)?
    }

    pub(super) fn topic_id(&self, topic: &str) -> Option<Uuid> {
        self.topic_ids.get(topic).copied().filter(|id| !id.is_nil())
    }

    fn add_logs(&mut self, inspector: &Inspector, partitions: &[Partition]) -> KafkaResult<()> {
        let beginnings = edges(inspector, partitions, Offset::Beginning)?;
        let ends = edges(inspector, partitions, Offset::End)?;
        for (partition, ((oldest, _), (end, leader_epoch))) in
            partitions.iter().zip(beginnings.into_iter().zip(ends))
        {
            let log = Log {
                oldest,
                end,
                leader_epoch,
            };
            self.logs.insert(partition.clone(), Some(log));
        }
        Ok(())
    }
}

/// Asks for the broker that leads each partition of these topics, where one does. This also tells
/// the inspector of new leaders and partitions, which it would not look for within five minutes.
fn leaders(
    inspector: &Inspector,
    topics: &BTreeSet<String>,
) -> KafkaResult<HashMap<Partition, i32>> {
    let mut leaders = HashMap::new();
    for topic in topics {
        let metadata = inspector.fetch_metadata(Some(topic), REQUEST_TIMEOUT)?;
        let partitions = metadata.topics().iter().flat_map(|each| each.partitions());
        for found in partitions.filter(|each| each.leader() >= 0) {
            let (topic, number) = (topic.clone(), found.id());
            leaders.insert(Partition { topic, number }, found.leader());
        }
    }
    Ok(leaders)
}

/// Asks for the beginnings or the ends of these partitions, each with its epoch.
fn edges(
    inspector: &Inspector,
    partitions: &[Partition],
    edge: Offset,
) -> KafkaResult<Vec<(i64, Option<i32>)>> {
    let mut question = TopicPartitionList::new();
    for Partition { topic, number } in partitions {
        question.add_partition_offset(topic, *number, edge)?;
    }
    let answer = inspector.offsets_for_times(question, REQUEST_TIMEOUT)?;

    let mut edges = HashMap::new();
    for (element, epoch) in answer.elements().iter().zip(native::epochs(&answer)) {
        if let (Ok(()), Offset::Offset(offset)) = (element.error(), element.offset()) {
            edges.insert(Partition::of(element), (offset, epoch));
        }
    }
    let missing = || KafkaError::OffsetFetch(Code::OffsetNotAvailable);
    let edge_of = |partition| edges.get(partition).copied().ok_or_else(missing);
    partitions.iter().map(edge_of).collect()
}
