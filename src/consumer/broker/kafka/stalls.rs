//! Decides whether a member makes progress, by comparing its positions with the ends of its
//! partitions. This shows an outage whatever its cause is, and even while connections stay open.

use std::{collections::BTreeMap, time::Duration};

use rdkafka::error::KafkaError;

use super::{partition::Partition, survey::Survey};

/// The time between two samples. Samples are counted instead of reading a clock, so that the time
/// for which this process was suspended is not taken for an outage.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// This is about the time that a cluster needs to replace the leaders of a broker that has died.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);

/// What the member knows at one moment.
pub(super) struct Sample<'a> {
    /// The offset that librdkafka fetches next in each assigned partition. Unlike the offset after
    /// the last record, it is also right after a restart, after a reset and after compaction.
    pub(super) positions: Vec<(Partition, i64)>,
    pub(super) survey: &'a Survey,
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
}

struct Standstill {
    position: i64,
    duration: Duration,
}

impl Stalls {
    pub(super) fn new(fetch_wait: Duration) -> Self {
        Self {
            fetch_wait,
            unanswered_for: Duration::ZERO,
            partitions: BTreeMap::new(),
        }
    }

    /// Takes the next sample, and describes the first problem that exists.
    pub(super) fn observe(&mut self, sample: Sample<'_>) -> Option<String> {
        if let Some(error) = &sample.survey.error {
            self.unanswered_for += SAMPLE_INTERVAL;
            return (self.unanswered_for >= PATIENCE).then(|| no_answer(error));
        }
        let logs = &sample.survey.logs;
        self.unanswered_for = Duration::ZERO;

        let before = std::mem::take(&mut self.partitions);
        for (partition, position) in sample.positions {
            let so_far = before
                .get(&partition)
                .filter(|old| old.position == position);
            let duration = match (so_far, logs.get(&partition)) {
                (None, _) | (_, None) => Duration::ZERO,
                (_, Some(Some(log))) if log.end == position => Duration::ZERO,
                (Some(old), Some(Some(_))) if !sample.has_room => old.duration,
                (Some(old), Some(_)) => old.duration + SAMPLE_INTERVAL,
            };
            self.partitions
                .insert(partition, Standstill { position, duration });
        }

        self.partitions.iter().find_map(|(partition, standstill)| {
            let Standstill { position, duration } = *standstill;
            match logs.get(partition)? {
                None if duration >= PATIENCE => Some(no_leader(partition)),
                Some(log) if duration >= self.longest_fetch() => {
                    Some(not_fetched(partition, position, log.end))
                }
                Some(_) | None => None,
            }
        })
    }

    fn longest_fetch(&self) -> Duration {
        PATIENCE + 2 * self.fetch_wait
    }
}

fn no_answer(error: &KafkaError) -> String {
    format!(
        "a Kafka broker that the consumer needs does not answer; check that all brokers are \
         running and reachable, and that the topics exist and their partitions have leaders. The \
         last error was: {error}"
    )
}

fn no_leader(partition: &Partition) -> String {
    format!(
        "{partition} has no reachable leader, so its records cannot be fetched; check that the \
         brokers with its replicas are running and reachable"
    )
}

fn not_fetched(partition: &Partition, position: i64, end: i64) -> String {
    format!(
        "the consumer receives nothing from {partition}, although it is at offset {position} and \
         the partition ends at offset {end}. Check the network, whether a quota throttles the \
         consumer, and whether the partition's leader responds. Only if the topic was created \
         again on a broker without topic ids, stop all consumers of the group and reset its \
         offsets to the earliest. A reset delivers the whole topic again, so records that the \
         inbox no longer remembers are processed twice"
    )
}

#[cfg(test)]
mod tests {
    use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};

    use super::{super::survey::Log, *};

    /// A member with one partition, two of whose fetches can take five seconds.
    struct Member {
        stalls: Stalls,
        position: i64,
        end: KafkaResult<Option<i64>>,
        has_room: bool,
    }

    impl Member {
        fn at(position: i64, end: i64) -> Self {
            let mut member = Self {
                stalls: Stalls::new(Duration::from_millis(2_500)),
                position,
                end: Ok(Some(end)),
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
            let log = |end| Log {
                oldest: 0,
                end,
                leader_epoch: None,
            };
            let mut survey = Survey::empty();
            match &self.end {
                Ok(end) => survey.logs = [(partition.clone(), end.map(log))].into(),
                Err(error) => survey.error = Some(error.clone()),
            }
            let observe = |_| {
                self.stalls.observe(Sample {
                    positions: vec![(partition.clone(), self.position)],
                    survey: &survey,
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
    fn the_time_at_the_end_of_a_partition_does_not_count() {
        let mut member = Member::at(25, 25);
        assert_eq!(member.after(1_000), None);
        member.end = Ok(Some(26));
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
        let timeout = KafkaError::MetadataFetch(Code::OperationTimedOut);
        for (end, cause) in [
            (Err(timeout), "does not answer"),
            (Ok(None), "reachable leader"),
        ] {
            let mut member = Member::at(25, 25);
            member.has_room = false;
            member.end = end;
            assert_eq!(member.after(9), None);
            assert!(member.after(1).unwrap().contains(cause));

            member.end = Ok(Some(25));
            assert_eq!(member.after(1), None);
        }
    }
}
