//! Tracks which Kafka offsets are safe to commit: all earlier messages must be acknowledged.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex},
};

use crate::consumer::lock;

type Partition = (String, i32);

/// The offsets of each Kafka partition that is assigned to this member and has delivered a message.
#[derive(Default)]
pub(super) struct Partitions(Mutex<HashMap<Partition, Arc<Offsets>>>);

pub(super) type Offsets = Mutex<Segment>;

/// The offsets received from one Kafka partition since it was assigned or its log was truncated.
pub(super) struct Segment {
    /// The previous segment, if this one began because Kafka truncated the log at `start`.
    earlier: Option<Arc<Offsets>>,
    start: i64,
    /// The offsets of the messages that were received but are not acknowledged yet.
    pub(super) unsettled: BTreeSet<i64>,
    /// The offset after the last message that was received.
    end: i64,
    /// The offset that was last passed to librdkafka to be committed.
    stored: i64,
    pub(super) is_revoked: bool,
}

impl Segment {
    fn revoke(&mut self) {
        self.is_revoked = true;
        if let Some(earlier) = &self.earlier {
            lock(earlier).revoke();
        }
    }

    /// The offset to commit: the first unacknowledged one still in the log, or else `end`.
    pub(super) fn position(&self) -> i64 {
        let earlier = self.earlier.as_ref().map(|old| lock(old).position());
        let own = self.unsettled.first().copied().unwrap_or(self.end);
        earlier.filter(|offset| *offset < self.start).unwrap_or(own)
    }
}

impl Partitions {
    /// Records a received message. Returns `true` if its offset is lower than an earlier one, which
    /// means that the log was truncated there.
    pub(super) fn receive(&self, partition: Partition, offset: i64) -> (Arc<Offsets>, bool) {
        let mut partitions = lock(&self.0);
        let earlier = partitions.get(&partition).cloned();
        let was_truncated = earlier.as_ref().is_some_and(|old| offset < lock(old).end);
        if earlier.is_none() || was_truncated {
            let mut segment = Segment {
                earlier,
                start: offset,
                unsettled: BTreeSet::new(),
                end: offset,
                stored: offset,
                is_revoked: false,
            };
            segment.stored = segment.position();
            partitions.insert(partition.clone(), Arc::new(Mutex::new(segment)));
        }
        let offsets = Arc::clone(&partitions[&partition]);
        let mut segment = lock(&offsets);
        segment.unsettled.insert(offset);
        segment.end = offset + 1;
        drop(segment);
        (offsets, was_truncated)
    }

    /// Returns the offset to commit for each partition in which it has changed since the last call.
    pub(super) fn settled(&self) -> Vec<(Partition, i64)> {
        let advance = |(partition, offsets): (&Partition, &Arc<Offsets>)| {
            let mut segment = lock(offsets);
            let position = segment.position();
            let before = std::mem::replace(&mut segment.stored, position);
            (position != before).then(|| (partition.clone(), position))
        };
        lock(&self.0).iter().filter_map(advance).collect()
    }

    /// Stops tracking the partitions that Kafka has revoked, and marks their messages as revoked.
    pub(super) fn revoke(&self, is_revoked: impl Fn(&str, i32) -> bool) {
        let mut partitions = lock(&self.0);
        for (_, offsets) in partitions.extract_if(|(topic, number), _| is_revoked(topic, *number)) {
            lock(&offsets).revoke();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders() -> Partition {
        ("orders".to_owned(), 0)
    }

    #[test]
    fn an_offset_is_committed_once_everything_before_it_is_settled() {
        let group = Partitions::default();
        let [offsets, ..] = [4, 5, 6, 9].map(|offset| group.receive(orders(), offset).0);
        for (settled, committed) in [(5, None), (9, None), (4, Some(6)), (6, Some(10))] {
            lock(&offsets).unsettled.remove(&settled);
            let expected: Vec<_> = committed
                .map(|offset| (orders(), offset))
                .into_iter()
                .collect();
            assert_eq!(group.settled(), expected, "after {settled}");
        }
    }

    #[test]
    fn a_log_that_was_truncated_is_followed_from_there() {
        let group = Partitions::default();
        let (old, _) = group.receive(orders(), 5);
        assert!(!group.receive(orders(), 100).1);
        let (new, was_truncated) = group.receive(orders(), 7);
        assert!(was_truncated);
        lock(&new).unsettled.clear();
        assert_eq!(
            group.settled(),
            [],
            "5 is still in the log, and not settled"
        );
        lock(&old).unsettled.remove(&5);
        assert_eq!(group.settled(), [(orders(), 8)]);
    }
}
