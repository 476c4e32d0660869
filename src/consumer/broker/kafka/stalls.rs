//! Decides whether a member makes progress, by comparing its positions with the ends of its
//! partitions. This shows an outage whatever its cause is, and even while connections stay open.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rdkafka::error::{KafkaError, KafkaResult};

use super::{log_ends::Answer, unacknowledged::Partition};

/// The time between two samples. Samples are counted instead of reading a clock, so that the time
/// for which this process was suspended is not taken for an outage.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// This is about the time that a cluster needs to replace the leaders of a broker that has died.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// What the member knows at one moment.
pub(super) struct Sample {
    /// The offset that librdkafka fetches next in each assigned partition. Unlike the offset after
    /// the last record, it is also right after a restart, after a reset and after compaction.
    pub(super) positions: Vec<(Partition, i64)>,
    pub(super) ends: Answer,
    /// Whether the consumer has had room for every record since the previous sample.
    pub(super) has_room: bool,
}

/// Reports these problems once they have lasted for [`PATIENCE`]:
///
/// 1. The brokers do not answer.
/// 2. A partition does not move, and has no leader that could name its end.
/// 3. A partition does not move, although its position differs from its end. Only the time in
///    which the consumer has room counts, and the limit is longer by two fetches. The lookup of
///    a new partition's offset can wait behind one, and the next is sent before its answer.
pub(super) struct Stalls {
    /// How long a broker may hold back its response to a fetch.
    fetch_wait: Duration,
    unanswered_for: Duration,
    partitions: BTreeMap<Partition, Standstill>,
    /// Whether a new client was tried, and has not helped yet. The clients of a source share this.
    has_tried_new_client: Arc<AtomicBool>,
    pub(super) needs_new_client: bool,
}

struct Standstill {
    position: i64,
    duration: Duration,
}

impl Stalls {
    pub(super) fn new(fetch_wait: Duration, has_tried_new_client: Arc<AtomicBool>) -> Self {
        Self {
            fetch_wait,
            unanswered_for: Duration::ZERO,
            partitions: BTreeMap::new(),
            has_tried_new_client,
            needs_new_client: false,
        }
    }

    /// Takes the next sample, and describes the first problem that exists.
    pub(super) fn observe(&mut self, sample: Sample) -> Option<String> {
        let ends = match sample.ends {
            Ok(ends) => ends,
            Err(error) => {
                self.unanswered_for += SAMPLE_INTERVAL;
                return (self.unanswered_for >= PATIENCE).then(|| no_answer(&error));
            }
        };
        self.unanswered_for = Duration::ZERO;

        let before = std::mem::take(&mut self.partitions);
        for (partition, position) in sample.positions {
            let so_far = before
                .get(&partition)
                .filter(|old| old.position == position);
            let duration = match (so_far, ends.get(&partition)) {
                (None, _) | (_, None) => Duration::ZERO,
                (_, Some(Ok(end))) if *end == position => Duration::ZERO,
                (Some(old), Some(Ok(_))) if !sample.has_room => old.duration,
                (Some(old), Some(_)) => old.duration + SAMPLE_INTERVAL,
            };
            self.partitions
                .insert(partition, Standstill { position, duration });
        }

        self.consider_new_client(&ends);
        self.partitions.iter().find_map(|(partition, standstill)| {
            let Standstill { position, duration } = *standstill;
            match ends.get(partition)? {
                Err(error) if duration >= PATIENCE => Some(no_leader(partition, error)),
                Ok(end) if duration >= self.longest_fetch() => {
                    Some(not_fetched(partition, position, *end))
                }
                Ok(_) | Err(_) => None,
            }
        })
    }

    fn longest_fetch(&self) -> Duration {
        PATIENCE + 2 * self.fetch_wait
    }

    /// librdkafka never fetches from a new topic whose leader epoch is lower than one that it has
    /// seen. At the beginning of a log, a new client can skip nothing, so one is tried once.
    fn consider_new_client(&mut self, ends: &HashMap<Partition, KafkaResult<i64>>) {
        let may_have_records = |partition| !matches!(ends.get(partition), Some(Ok(0) | Err(_)));
        let longest_wait = self
            .partitions
            .iter()
            .filter(|(partition, it)| it.position <= 0 && may_have_records(*partition))
            .map(|(_, it)| it.duration)
            .max();

        if longest_wait >= Some(self.longest_fetch()) {
            if !self.has_tried_new_client.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    "nothing arrives from the beginning of a Kafka partition, as can happen after \
                     a topic was created again, so the consumer replaces its client"
                );
                self.needs_new_client = true;
            }
        } else if longest_wait.is_none() && !self.partitions.is_empty() {
            self.has_tried_new_client.store(false, Ordering::Relaxed);
        }
    }
}

fn no_answer(error: &KafkaError) -> String {
    format!(
        "a Kafka broker that the consumer needs does not answer; check that all brokers are \
         running and reachable, and that the topics exist and their partitions have leaders. The \
         last error was: {error}"
    )
}

fn no_leader(partition: &Partition, error: &KafkaError) -> String {
    format!(
        "{partition} has no reachable leader, so its records cannot be fetched; check that the \
         brokers with its replicas are running and reachable. The last error was: {error}"
    )
}

fn not_fetched(partition: &Partition, position: i64, end: i64) -> String {
    format!(
        "the consumer receives nothing from {partition}, although it is at offset {position} and \
         the partition ends at offset {end}. Check the network, whether a quota throttles the \
         consumer, and whether the partition's leader responds. Only if the topic was deleted and \
         created again, stop all consumers of the group and reset its offsets to the earliest, \
         because a restart alone can skip records that have old timestamps. A reset delivers the \
         whole topic again, so records that the inbox no longer remembers are processed twice"
    )
}

#[cfg(test)]
mod tests {
    use rdkafka::error::RDKafkaErrorCode as Code;

    use super::*;

    /// A member with one partition, two of whose fetches can take five seconds.
    struct Member {
        stalls: Stalls,
        position: i64,
        end: KafkaResult<KafkaResult<i64>>,
        has_room: bool,
    }

    impl Member {
        fn at(position: i64, end: i64) -> Self {
            let mut member = Self {
                stalls: Stalls::new(Duration::from_millis(2_500), Arc::default()),
                position,
                end: Ok(Ok(end)),
                has_room: true,
            };
            assert_eq!(member.after(1), None);
            member
        }

        /// The problem after this many seconds.
        fn after(&mut self, seconds: usize) -> Option<String> {
            let partition = Partition {
                topic: "orders".to_owned(),
                number: 2,
            };
            let observe = |_| {
                let end = self.end.clone();
                self.stalls.observe(Sample {
                    positions: vec![(partition.clone(), self.position)],
                    ends: end.map(|end| [(partition.clone(), end)].into()),
                    has_room: self.has_room,
                })
            };
            (0..seconds).map(observe).fold(None, |_, latest| latest)
        }
    }

    #[test]
    fn a_position_that_differs_from_the_end_is_reported_until_it_moves() {
        for end in [5, 35] {
            let mut member = Member::at(25, end);
            assert_eq!(member.after(14), None);
            let problem = member.after(1).unwrap();
            assert!(problem.contains("partition 2 of the Kafka topic \"orders\""));
            assert!(member.after(1_000).is_some());

            member.position = 0;
            assert_eq!(member.after(1), None);
        }
    }

    #[test]
    fn a_reset_is_suggested_last_and_with_its_condition_and_its_risk() {
        let problem = Member::at(25, 35).after(15).unwrap();
        let advice = ["network", "quota", "Only if", "reset", "processed twice"];
        let places = advice.map(|text| problem.find(text).unwrap());
        assert!(places.is_sorted(), "{problem}");
    }

    #[test]
    fn a_new_client_is_tried_only_at_the_beginning_and_again_only_after_it_has_helped() {
        let mut member = Member::at(25, 35);
        for (position, expected) in [(25, false), (0, true), (0, false), (35, false), (0, true)] {
            member.position = position;
            member.after(16);
            let needs_new_client = std::mem::take(&mut member.stalls.needs_new_client);
            assert_eq!(needs_new_client, expected, "{position}");
        }
    }

    #[test]
    fn the_time_at_the_end_of_a_partition_does_not_count() {
        let mut member = Member::at(25, 25);
        assert_eq!(member.after(1_000), None);
        member.end = Ok(Ok(26));
        assert_eq!(member.after(14), None);
    }

    #[test]
    fn backpressure_neither_causes_a_report_nor_ends_one() {
        let mut member = Member::at(25, 35);
        for (has_room, seconds, is_reported) in [
            (true, 10, false),
            (false, 1_000, false),
            (true, 5, true),
            (false, 1, true),
        ] {
            member.has_room = has_room;
            assert_eq!(member.after(seconds).is_some(), is_reported);
        }
    }

    #[test]
    fn a_silent_broker_and_a_missing_leader_are_reported_even_without_room() {
        let error = |code| KafkaError::MetadataFetch(code);
        for (end, cause) in [
            (Err(error(Code::OperationTimedOut)), "does not answer"),
            (Ok(Err(error(Code::LeaderNotAvailable))), "reachable leader"),
        ] {
            let mut member = Member::at(25, 25);
            member.has_room = false;
            member.end = end;
            assert_eq!(member.after(9), None);
            assert!(member.after(1).unwrap().contains(cause));

            member.end = Ok(Ok(25));
            assert_eq!(member.after(1), None);
        }
    }
}
