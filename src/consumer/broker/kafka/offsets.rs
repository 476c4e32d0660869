//! The offsets that a member may commit: those before which every message is settled.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use rdkafka::{
    ClientContext,
    consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance},
};

/// The partitions that the group assigned to this member, as far as they have delivered messages.
pub(super) struct Group {
    pub(super) topic: String,
    pub(super) partitions: Mutex<HashMap<i32, Arc<Offsets>>>,
}

/// What is known of a partition from its assignment until it is revoked.
pub(super) struct Offsets(Mutex<Range>);

pub(super) struct Range {
    /// What was received before the log was cut at `start`.
    earlier: Option<Arc<Offsets>>,
    start: i64,
    /// Received, and not settled yet.
    pub(super) unsettled: BTreeSet<i64>,
    /// Behind the last message that was received.
    end: i64,
    /// What librdkafka was handed last.
    stored: i64,
}

impl Offsets {
    pub(super) fn lock(&self) -> MutexGuard<'_, Range> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Range {
    /// The offset before which every message is settled that is still in the log.
    pub(super) fn position(&self) -> i64 {
        let earlier = self
            .earlier
            .as_ref()
            .map(|offsets| offsets.lock().position());
        let own = self.unsettled.first().copied().unwrap_or(self.end);
        earlier.filter(|offset| *offset < self.start).unwrap_or(own)
    }
}

impl Group {
    pub(super) fn partitions(&self) -> MutexGuard<'_, HashMap<i32, Arc<Offsets>>> {
        self.partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a received message. Returns `true` if its offset is lower than an earlier one, which
    /// means that the log was truncated there.
    pub(super) fn receive(&self, partition: i32, offset: i64) -> (Arc<Offsets>, bool) {
        let mut partitions = self.partitions();
        let earlier = partitions.get(&partition).cloned();
        let was_truncated = earlier
            .as_ref()
            .is_some_and(|offsets| offset < offsets.lock().end);
        if earlier.is_none() || was_truncated {
            let mut range = Range {
                earlier,
                start: offset,
                unsettled: BTreeSet::new(),
                end: offset,
                stored: offset,
            };
            range.stored = range.position();
            partitions.insert(partition, Arc::new(Offsets(Mutex::new(range))));
        }
        let offsets = Arc::clone(&partitions[&partition]);
        let mut range = offsets.lock();
        range.unsettled.insert(offset);
        range.end = offset + 1;
        drop(range);
        (offsets, was_truncated)
    }

    /// The partitions of which more is settled without a gap than before, with the offset that
    /// follows.
    fn settled(&self, is_included: impl Fn(i32) -> bool) -> Vec<(i32, i64)> {
        let advance = |(partition, offsets): (&i32, &Arc<Offsets>)| {
            let mut range = offsets.lock();
            let position = range.position();
            let before = std::mem::replace(&mut range.stored, position);
            (position != before).then_some((*partition, position))
        };
        let partitions = self.partitions();
        let included = partitions
            .iter()
            .filter(|(partition, _)| is_included(**partition));
        included.filter_map(advance).collect()
    }

    /// Hands librdkafka the offsets that it may commit.
    pub(super) fn store_offsets(
        &self,
        consumer: &BaseConsumer<Self>,
        is_included: impl Fn(i32) -> bool,
    ) {
        for (partition, offset) in self.settled(is_included) {
            if let Err(error) = consumer.store_offset(&self.topic, partition, offset - 1) {
                tracing::warn!(%error, partition, offset, "the offset will not be committed");
            }
        }
    }
}

impl ClientContext for Group {}

impl ConsumerContext for Group {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, rebalance: &Rebalance<'_>) {
        let Rebalance::Revoke(revoked) = rebalance else {
            return;
        };
        // A partition that comes back later would still be paused.
        if let Err(error) = consumer.resume(revoked) {
            tracing::warn!(%error, "revoked partitions stay paused");
        }
        let revoked: BTreeSet<i32> = revoked
            .elements()
            .iter()
            .map(|element| element.partition())
            .collect();
        self.store_offsets(consumer, |partition| revoked.contains(&partition));
        self.partitions()
            .retain(|partition, _| !revoked.contains(partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group() -> Group {
        Group {
            topic: "orders".to_owned(),
            partitions: Mutex::default(),
        }
    }

    #[test]
    fn an_offset_is_committed_once_everything_before_it_is_settled() {
        let group = group();
        let [offsets, ..] = [4, 5, 6, 9].map(|offset| group.receive(0, offset).0);
        for (settled, committed) in [(5, None), (9, None), (4, Some(6)), (6, Some(10))] {
            offsets.lock().unsettled.remove(&settled);
            let expected: Vec<_> = committed.map(|offset| (0, offset)).into_iter().collect();
            assert_eq!(group.settled(|_| true), expected, "after {settled}");
        }
    }

    #[test]
    fn a_log_that_was_truncated_is_followed_from_there() {
        let group = group();
        let (old, _) = group.receive(0, 5);
        assert!(!group.receive(0, 100).1);
        let (new, was_truncated) = group.receive(0, 7);
        assert!(was_truncated);
        new.lock().unsettled.clear();
        assert_eq!(
            group.settled(|_| true),
            [],
            "5 is still in the log, and not settled"
        );
        old.lock().unsettled.remove(&5);
        assert_eq!(group.settled(|_| true), [(0, 8)]);
    }
}
