//! Reports partial outages of Kafka to the consumer's health. librdkafka waits for them to end
//! without returning an error, so they show only in its statistics and in the results of commits.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use rdkafka::{Statistics, error::RDKafkaErrorCode as Code, statistics};

use super::unacknowledged::Partition;
use crate::consumer::{
    broker::health::{Health, Problem},
    lock,
};

/// This is shorter than the health's grace period, so one bad sample does not change the status.
pub(super) const STATISTICS_INTERVAL_MS: &str = "1000";

/// A rebalance can wait for the session of a dead member, which by default lasts 45 seconds.
const LONGEST_JOIN: Duration = Duration::from_secs(60);

const NO_COORDINATOR: &str = "the coordinator of the Kafka consumer group is unavailable, so the \
    consumer can neither join the group nor commit offsets; check that all brokers are running \
    and reachable, and that every partition of the topic __consumer_offsets has a leader";

/// Watches one group member. Only its polling thread uses this.
pub(super) struct Outages {
    health: Health,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest statistics, until they are checked.
    statistics: Option<Statistics>,
    /// The error of the latest background commit, if it has failed.
    commit_error: Option<Code>,
    /// Since when the member has been joining its group without having any partition.
    joining_since: Option<Instant>,
    /// The result of the latest check.
    problem: Option<String>,
}

impl Outages {
    pub(super) fn new(health: Health) -> Self {
        Self {
            health,
            state: Mutex::default(),
        }
    }

    pub(super) fn record_statistics(&self, statistics: Statistics) {
        lock(&self.state).statistics = Some(statistics);
    }

    /// Records the result of a background commit. An error is logged unless it is a repetition.
    pub(super) fn record_commit(&self, error: Option<Code>) {
        // This code means that there was nothing to commit.
        let error = error.filter(|code| *code != Code::NoOffset);
        let mut state = lock(&self.state);
        if let Some(code) = error
            && state.commit_error != error
        {
            tracing::warn!(
                error = %code,
                "could not commit Kafka offsets; records that were already processed may be \
                 delivered again, and are then skipped as duplicates"
            );
        }
        state.commit_error = error;
    }

    /// Updates the health, if there are new statistics.
    pub(super) fn check(&self, assigned: &[Partition], is_fetching: bool) {
        let mut state = lock(&self.state);
        if let Some(statistics) = state.statistics.take() {
            state.problem = state.diagnose(&statistics, assigned, is_fetching, Instant::now());
            self.report(state.problem.as_deref());
        }
    }

    /// Runs a request that blocks until the coordinator answers. No statistics are read in that
    /// time, so the outage is reported in advance. The health ignores it if the answer is quick.
    pub(super) fn await_coordinator<T>(&self, request: impl FnOnce() -> T) -> T {
        self.report(Some(NO_COORDINATOR));
        let answer = request();
        self.report(lock(&self.state).problem.as_deref());
        answer
    }

    /// Withdraws the report of a member that is leaving its group.
    pub(super) fn clear(&self) {
        self.report(None);
    }

    fn report(&self, problem: Option<&str>) {
        match problem {
            Some(reason) => self.health.report(Problem::PartialOutage, reason),
            None => self.health.resolve(Problem::PartialOutage),
        }
    }
}

impl State {
    /// Describes the first of these problems that exists:
    ///
    /// 1. The group has no reachable coordinator.
    /// 2. The member has been unable to join its group for longer than a rebalance takes.
    /// 3. An assigned partition has no reachable leader. This is checked only while the member is
    ///    fetching, because librdkafka does not keep unused connections open.
    /// 4. The latest commit has failed, except for a rebalance, and an offset still needs one.
    fn diagnose(
        &mut self,
        statistics: &Statistics,
        assigned: &[Partition],
        is_fetching: bool,
        now: Instant,
    ) -> Option<String> {
        let group = statistics.cgrp.as_ref()?;
        let is_joining = group.join_state != "steady" && assigned.is_empty();
        self.joining_since = is_joining.then(|| self.joining_since.unwrap_or(now));

        if group.state != "up" {
            return Some(NO_COORDINATOR.to_owned());
        }
        if self.joining_since.is_some_and(|at| now - at > LONGEST_JOIN) {
            return Some(format!(
                "the consumer has been unable to join its Kafka consumer group for more than \
                 {LONGEST_JOIN:?}; check the log of the group's coordinator, and whether another \
                 member is delaying the rebalance"
            ));
        }

        let facts_of = |partition: &Partition| {
            let topic = statistics.topics.get(&partition.topic)?;
            topic.partitions.get(&partition.number)
        };
        let is_leaderless = |partition: &&Partition| {
            facts_of(partition).is_some_and(|facts| !is_reachable(facts, statistics))
        };
        if is_fetching
            && let Some(Partition { topic, number }) = assigned.iter().find(is_leaderless)
        {
            return Some(format!(
                "partition {number} of the Kafka topic {topic:?} has no reachable leader, so its \
                 records cannot be fetched; check that the brokers with its replicas are running \
                 and reachable"
            ));
        }

        let error = self.commit_error.filter(|code| !is_rebalance(*code))?;
        let mut facts = assigned.iter().filter_map(facts_of);
        let needs_commit = facts.any(|facts| facts.stored_offset > facts.committed_offset);
        needs_commit.then(|| {
            format!(
                "the consumer cannot commit its Kafka offsets, so the lag of its group grows; \
                 check the log of the group's coordinator. The last error was: {error}"
            )
        })
    }
}

/// Whether librdkafka is connected to the broker from which it fetches this partition.
fn is_reachable(partition: &statistics::Partition, statistics: &Statistics) -> bool {
    // A partition without a leader has the broker -1, which is also the id of internal brokers.
    let mut brokers = statistics.brokers.values();
    partition.broker >= 0
        && brokers.any(|broker| broker.nodeid == partition.broker && broker.state == "UP")
}

/// Whether a commit fails with this code in an ordinary rebalance.
fn is_rebalance(code: Code) -> bool {
    matches!(
        code,
        Code::RebalanceInProgress
            | Code::IllegalGeneration
            | Code::UnknownMemberId
            | Code::AssignmentLost
    )
}

#[cfg(test)]
mod tests {
    use rdkafka::statistics::{Broker, ConsumerGroup, Topic};

    use super::*;

    /// A member that fetches one partition from broker 1, and has an offset to commit.
    struct Member {
        state: State,
        group: ConsumerGroup,
        broker: Broker,
        partition: statistics::Partition,
        assigned: Vec<Partition>,
        is_fetching: bool,
    }

    impl Member {
        fn healthy() -> Self {
            Self {
                state: State::default(),
                group: ConsumerGroup {
                    state: "up".to_owned(),
                    join_state: "steady".to_owned(),
                    ..ConsumerGroup::default()
                },
                broker: Broker {
                    nodeid: 1,
                    state: "UP".to_owned(),
                    ..Broker::default()
                },
                partition: statistics::Partition {
                    broker: 1,
                    stored_offset: 5,
                    ..statistics::Partition::default()
                },
                assigned: vec![Partition {
                    topic: "orders".to_owned(),
                    number: 0,
                }],
                is_fetching: true,
            }
        }

        fn diagnose(&mut self, now: Instant) -> Option<String> {
            let topic = Topic {
                partitions: [(0, self.partition.clone())].into(),
                ..Topic::default()
            };
            let statistics = Statistics {
                cgrp: Some(self.group.clone()),
                brokers: [("kafka".to_owned(), self.broker.clone())].into(),
                topics: [("orders".to_owned(), topic)].into(),
                ..Statistics::default()
            };
            self.state
                .diagnose(&statistics, &self.assigned, self.is_fetching, now)
        }
    }

    #[test]
    fn a_leader_that_is_down_is_reported_only_while_its_partition_is_assigned_and_fetched() {
        let (mut member, now) = (Member::healthy(), Instant::now());
        assert_eq!(member.diagnose(now), None);
        member.broker.state = "DOWN".to_owned();
        assert!(member.diagnose(now).unwrap().contains("reachable leader"));

        member.is_fetching = false;
        assert_eq!(member.diagnose(now), None);
        member.is_fetching = true;
        member.assigned.clear();
        assert_eq!(member.diagnose(now), None);
    }

    #[test]
    fn a_failed_commit_is_not_reported_in_a_rebalance_or_once_nothing_is_left_to_commit() {
        let (mut member, now) = (Member::healthy(), Instant::now());
        member.state.commit_error = Some(Code::RebalanceInProgress);
        assert_eq!(member.diagnose(now), None);
        member.state.commit_error = Some(Code::RequestTimedOut);
        assert!(member.diagnose(now).unwrap().contains("cannot commit"));

        member.partition.committed_offset = 5;
        assert_eq!(member.diagnose(now), None);
    }

    #[test]
    fn a_rebalance_is_reported_only_if_it_does_not_end() {
        let (mut member, start) = (Member::healthy(), Instant::now());
        let later = start + 2 * LONGEST_JOIN;
        member.assigned.clear();
        member.group.join_state = "wait-join".to_owned();
        assert_eq!(member.diagnose(start), None);
        assert!(member.diagnose(later).unwrap().contains("unable to join"));

        // A group can have more members than partitions, and the next rebalance starts afresh.
        for join_state in ["steady", "wait-join"] {
            member.group.join_state = join_state.to_owned();
            assert_eq!(member.diagnose(later), None);
        }
    }
}
