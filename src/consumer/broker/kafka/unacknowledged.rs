//! Tracks the unacknowledged records of each Kafka partition. The first of them is the partition's
//! position, beyond which `commit_offsets.rs` never commits.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::{Arc, Mutex},
};

use rdkafka::{
    Statistics, TopicPartitionList, statistics, topic_partition_list::TopicPartitionListElem,
};

use crate::consumer::lock;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Partition {
    pub(super) topic: String,
    pub(super) number: i32,
}

impl Partition {
    pub(super) fn of(element: &TopicPartitionListElem<'_>) -> Self {
        Self {
            topic: element.topic().to_owned(),
            number: element.partition(),
        }
    }

    /// What librdkafka's statistics say about this partition.
    pub(super) fn facts<'a>(
        &self,
        statistics: &'a Statistics,
    ) -> Option<&'a statistics::Partition> {
        let topic = statistics.topics.get(&self.topic)?;
        topic.partitions.get(&self.number)
    }
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, number } = self;
        write!(f, "partition {number} of the Kafka topic {topic:?}")
    }
}

/// The offsets received from one Kafka partition since it was assigned.
pub(super) struct Segment {
    /// The offsets of the messages that were received but are not acknowledged yet.
    unacknowledged: BTreeSet<i64>,
    /// The offset after the last message or transaction marker that was received.
    end: i64,
    /// The offset that was last passed to librdkafka to be committed.
    stored: Option<i64>,
    is_revoked: bool,
}

impl Segment {
    fn new(start: i64) -> Self {
        Self {
            unacknowledged: BTreeSet::new(),
            end: start,
            stored: None,
            is_revoked: false,
        }
    }

    /// The offset to commit: the first unacknowledged one, or else `end`.
    fn position(&self) -> i64 {
        self.unacknowledged.first().copied().unwrap_or(self.end)
    }

    /// Marks an offset as acknowledged, so that the position can move past it.
    pub(super) fn acknowledge(&mut self, offset: i64) {
        self.unacknowledged.remove(&offset);
    }

    pub(super) fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    fn receive(&mut self, offset: i64) {
        self.unacknowledged.insert(offset);
        self.end = offset + 1;
    }
}

/// The offsets of each Kafka partition that is assigned to this member and has been read from.
#[derive(Default)]
pub(super) struct Partitions(Mutex<HashMap<Partition, Arc<Mutex<Segment>>>>);

/// Where a received offset is tracked.
pub(super) struct Tracked {
    pub(super) segment: Arc<Mutex<Segment>>,
    pub(super) place: Place,
}

/// How an offset relates to those that were received before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// It is the first since the partition was assigned.
    First,
    /// It is higher than all earlier ones.
    Later,
    /// It is lower than an earlier one, so the log was truncated there. It is not tracked.
    Truncated,
}

impl Partitions {
    /// Tracks an offset as unacknowledged. The first offset of a partition begins its segment.
    pub(super) fn receive(&self, partition: &Partition, offset: i64) -> Tracked {
        let mut partitions = lock(&self.0);
        let place = match partitions.get(partition) {
            None => Place::First,
            Some(segment) if offset < lock(segment).end => Place::Truncated,
            Some(_) => Place::Later,
        };
        if place == Place::First {
            let segment = Segment::new(offset);
            partitions.insert(partition.clone(), Arc::new(Mutex::new(segment)));
        }

        let segment = Arc::clone(&partitions[partition]);
        if place != Place::Truncated {
            lock(&segment).receive(offset);
        }
        Tracked { segment, place }
    }

    /// Notes that the partition has no further message before the offset `next`. If no message has
    /// been received from it, its segment begins there.
    pub(super) fn advance(&self, partition: Partition, next: i64) {
        let mut partitions = lock(&self.0);
        let first_segment = || Arc::new(Mutex::new(Segment::new(next)));
        let mut segment = lock(partitions.entry(partition).or_insert_with(first_segment));
        segment.end = segment.end.max(next);
    }

    /// The partitions that have been read from since they were assigned.
    pub(super) fn tracked(&self) -> TopicPartitionList {
        let mut list = TopicPartitionList::new();
        for Partition { topic, number } in lock(&self.0).keys() {
            list.add_partition(topic, *number);
        }
        list
    }

    pub(super) fn has_unacknowledged(&self) -> bool {
        lock(&self.0).values().any(|segment| {
            let segment = lock(segment);
            segment.position() < segment.end
        })
    }

    /// Returns each partition whose position has changed since the last call, with that position.
    /// The positions are marked as stored, so the caller must pass them to librdkafka.
    pub(super) fn take_changed_positions(&self) -> HashMap<Partition, i64> {
        let mut changed = HashMap::new();
        for (partition, segment) in lock(&self.0).iter() {
            let mut segment = lock(segment);
            let position = segment.position();
            if segment.stored != Some(position) {
                segment.stored = Some(position);
                changed.insert(partition.clone(), position);
            }
        }
        changed
    }

    /// Stops tracking every partition, and marks all messages as revoked.
    pub(super) fn revoke_all(&self) {
        self.revoke(|_| true);
    }

    /// Stops tracking the partitions that Kafka has revoked, and marks their messages as revoked.
    pub(super) fn revoke(&self, is_revoked: impl Fn(&Partition) -> bool) {
        let mut partitions = lock(&self.0);
        for (_, segment) in partitions.extract_if(|partition, _| is_revoked(partition)) {
            lock(&segment).is_revoked = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders() -> Partition {
        Partition {
            topic: "orders".to_owned(),
            number: 0,
        }
    }

    /// The offsets that would be passed to librdkafka now.
    fn changes(partitions: &Partitions) -> Vec<i64> {
        let changed = partitions.take_changed_positions();
        changed.into_values().collect()
    }

    #[test]
    fn an_offset_is_committed_once_everything_before_it_is_settled() {
        let partitions = Partitions::default();
        let segment = partitions.receive(&orders(), 4).segment;
        for offset in [5, 6, 9] {
            partitions.receive(&orders(), offset);
        }
        assert_eq!(changes(&partitions), [4]);

        for (acked, committed) in [(5, vec![]), (9, vec![]), (4, vec![6]), (6, vec![10])] {
            lock(&segment).acknowledge(acked);
            assert_eq!(changes(&partitions), committed, "after {acked}");
        }
    }

    #[test]
    fn a_transaction_marker_is_passed_only_once_the_records_before_it_are_settled() {
        let partitions = Partitions::default();
        let segment = partitions.receive(&orders(), 4).segment;
        partitions.advance(orders(), 6);
        assert_eq!(changes(&partitions), [4]);

        lock(&segment).acknowledge(4);
        assert_eq!(changes(&partitions), [6]);
        assert_eq!(partitions.receive(&orders(), 6).place, Place::Later);
    }

    #[test]
    fn aborted_records_are_passed_even_if_no_other_record_has_been_received() {
        let partitions = Partitions::default();
        partitions.advance(orders(), 6);
        assert_eq!(changes(&partitions), [6]);
    }

    #[test]
    fn a_truncated_log_is_noticed_and_does_not_move_the_position() {
        let partitions = Partitions::default();
        assert_eq!(partitions.receive(&orders(), 5).place, Place::First);
        assert_eq!(partitions.receive(&orders(), 100).place, Place::Later);
        assert_eq!(partitions.receive(&orders(), 7).place, Place::Truncated);
        assert_eq!(changes(&partitions), [5], "5 is not acknowledged");
    }
}
