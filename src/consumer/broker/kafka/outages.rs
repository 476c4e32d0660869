//! Reports partial outages of Kafka to the consumer's health. librdkafka waits for them to end
//! without returning an error, so they show only in the progress, its statistics and its commits.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

use rdkafka::{Statistics, error::RDKafkaErrorCode as Code};

use super::{
    partition::Partition,
    settings::Settings,
    stalls::{PATIENCE, SAMPLE_INTERVAL, Sample, Stalls},
    survey::Survey,
};
use crate::consumer::{
    broker::health::{Health, Problem},
    lock,
};

/// A rebalance can wait for the session of a dead member, which by default lasts 45 seconds.
const LONGEST_JOIN: Duration = Duration::from_secs(60);

/// By default, librdkafka waits at most ten seconds before it connects again.
const LONGEST_RECONNECT: Duration = Duration::from_secs(20);

/// A new client has helped if it lasts this long.
const PROBATION: Duration = Duration::from_secs(15);

/// A topic that is created again can need a few new clients in a row, but not this many.
const MAX_REPLACEMENTS: u32 = 5;

/// By default, librdkafka repeats a refused request at least once a second.
const RECENT: Duration = Duration::from_secs(10);

/// The name of the connection to the group's coordinator in librdkafka's statistics.
const COORDINATOR: &str = "GroupCoordinator";

const NO_COORDINATOR: &str = "the coordinator of the Kafka consumer group is unavailable, so the \
    consumer can neither join the group nor commit offsets; check that all brokers are running \
    and reachable, and that every partition of the topic __consumer_offsets has a leader";

/// Watches one group member. Only its polling thread uses this.
pub(super) struct Outages {
    health: Health,
    state: Mutex<State>,
}

struct State {
    has_consumer_protocol: bool,
    commit_interval: Duration,
    /// The latest statistics, until they are checked.
    statistics: Option<Statistics>,
    /// The error of the latest background commit, if it has failed.
    commit_error: Option<Code>,
    /// For how long an offset has needed a commit without any commit having succeeded.
    uncommitted_for: Duration,
    /// Since when the member has been joining its group without having any partition.
    joining_since: Option<Instant>,
    /// For how long the client has had no connection, although the brokers answer the inspector.
    cut_off_for: Duration,
    age: Duration,
    /// How many clients in a row were replaced during their probation, and the latest reason.
    replacements: (u32, &'static str),
    retries: Retries,
    stalls: Stalls,
}

/// The requests that librdkafka has repeated.
#[derive(Default)]
struct Retries {
    count: u64,
    latest_at: Option<Instant>,
}

impl Outages {
    pub(super) fn new(settings: &Settings, health: Health) -> Self {
        Self {
            health,
            state: Mutex::new(State::new(settings)),
        }
    }

    /// Watches the client that replaces this one. Otherwise an endless series of new clients would
    /// look healthy, because none lasts long enough to report its problem.
    pub(super) fn successor(&self, settings: &Settings, reason: &'static str) -> Self {
        let (old, mut new) = (lock(&self.state), State::new(settings));
        let earlier = if old.age < PROBATION {
            old.replacements.0
        } else {
            0
        };
        new.replacements = (earlier + 1, reason);
        if let Some(problem) = new.diagnose_replacements() {
            self.health.report(Problem::PartialOutage, problem);
        }
        Self {
            health: self.health.clone(),
            state: Mutex::new(new),
        }
    }

    pub(super) fn record_statistics(&self, statistics: Statistics) {
        lock(&self.state).statistics = Some(statistics);
    }

    /// Records the result of a background commit. An error is logged unless it is a repetition.
    pub(super) fn record_commit(&self, error: Option<Code>) {
        // This code means that there was nothing to commit.
        if error == Some(Code::NoOffset) {
            return;
        }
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
        if error.is_none() {
            state.uncommitted_for = Duration::ZERO;
        }
    }

    /// Whether librdkafka has given up connecting, as it can after the only broker was frozen.
    pub(super) fn is_cut_off(&self) -> bool {
        lock(&self.state).cut_off_for >= LONGEST_RECONNECT
    }

    /// Returns the statistics that have arrived since the last call.
    pub(super) fn take_statistics(&self) -> Option<Statistics> {
        lock(&self.state).statistics.take()
    }

    /// Updates the health. Call this once for each of the statistics.
    pub(super) fn check(
        &self,
        statistics: &Statistics,
        assigned: &[Partition],
        survey: &Survey,
        has_room: bool,
        halts: Option<String>,
    ) {
        let position_of = |partition: &Partition| {
            let facts = partition.facts(statistics)?;
            // A reset can put the offset beyond an open transaction, where fetches still end.
            let position = match facts.ls_offset {
                end @ 0.. => facts.next_offset.min(end),
                _ => facts.next_offset,
            };
            Some((partition.clone(), position))
        };
        let mut state = lock(&self.state);
        let stall = state.stalls.observe(Sample {
            positions: assigned.iter().filter_map(position_of).collect(),
            survey,
            has_room,
        });
        let group_problem = state.diagnose_group(statistics, assigned, Instant::now());
        if survey.error.is_none() && statistics.brokers.values().all(|it| it.state != "UP") {
            state.cut_off_for += SAMPLE_INTERVAL;
        } else {
            state.cut_off_for = Duration::ZERO;
        }

        state.age += SAMPLE_INTERVAL;

        match group_problem
            .or(state.diagnose_replacements())
            .or(halts)
            .or(stall)
        {
            Some(reason) => self.health.report(Problem::PartialOutage, reason),
            None => self.health.resolve(Problem::PartialOutage),
        }
        // Only the first join counts, so that a rebalance does not fail a readiness probe.
        if statistics.cgrp.is_some() && state.joining_since.is_none() {
            self.health.set_joining(false);
        }
    }
}

impl State {
    fn new(settings: &Settings) -> Self {
        Self {
            has_consumer_protocol: settings.has_consumer_protocol(),
            commit_interval: settings.commit_interval(),
            statistics: None,
            commit_error: None,
            uncommitted_for: Duration::ZERO,
            joining_since: None,
            cut_off_for: Duration::ZERO,
            age: Duration::ZERO,
            replacements: (0, ""),
            retries: Retries::default(),
            stalls: Stalls::new(settings.fetch_wait()),
        }
    }

    fn diagnose_replacements(&self) -> Option<String> {
        let (count, reason) = self.replacements;
        (count >= MAX_REPLACEMENTS && self.age < PROBATION).then(|| {
            format!(
                "the consumer keeps replacing its Kafka client, because {reason}; check its \
                 warnings, and that the group's offsets can be read and committed"
            )
        })
    }

    /// Describes the first of these problems, which the progress cannot show:
    ///
    /// 1. The group has no reachable coordinator.
    /// 2. The member has been unable to join its group for longer than a rebalance takes.
    /// 3. An offset has long needed a commit. Waiting for an error instead would take too long,
    ///    because librdkafka can repeat a commit until the session ends.
    fn diagnose_group(
        &mut self,
        statistics: &Statistics,
        assigned: &[Partition],
        now: Instant,
    ) -> Option<String> {
        let group = statistics.cgrp.as_ref()?;
        // Under the consumer protocol, the state is "init" until a member gets its first partition.
        // A member that cannot join differs from a spare one only by its requests.
        let is_retrying = self.retries.are_recent(statistics, now);
        let is_accepted = has_repeated_heartbeat(statistics) && !is_retrying;
        let is_spare = self.has_consumer_protocol && group.join_state == "init" && is_accepted;
        let has_joined = group.join_state == "steady" || is_spare;
        let is_joining = !has_joined && assigned.is_empty();
        self.joining_since = is_joining.then(|| self.joining_since.unwrap_or(now));

        // Nothing is committed during a rebalance, so that time neither counts nor ends a report.
        if has_joined && needs_commit(statistics, assigned) {
            self.uncommitted_for += SAMPLE_INTERVAL;
        } else if has_joined {
            self.uncommitted_for = Duration::ZERO;
        }

        if group.state != "up" {
            return Some(NO_COORDINATOR.to_owned());
        }
        if self.joining_since.is_some_and(|at| now - at > LONGEST_JOIN) {
            return Some(format!(
                "the consumer has been unable to join its Kafka consumer group for more than \
                 {LONGEST_JOIN:?}; check the log of the group's coordinator, which says whether it \
                 waits for another member. Note that group.protocol = consumer needs Kafka 4.0 or \
                 later"
            ));
        }
        (self.uncommitted_for >= PATIENCE + self.commit_interval).then(|| {
            let error = self
                .commit_error
                .map(|code| format!(". The last error was: {code}"));
            format!(
                "the consumer cannot commit its Kafka offsets, so the lag of its group grows; \
                 check the log of the group's coordinator, and that the topic __consumer_offsets \
                 has enough in-sync replicas{}",
                error.unwrap_or_default()
            )
        })
    }
}

impl Retries {
    fn are_recent(&mut self, statistics: &Statistics, now: Instant) -> bool {
        let brokers = statistics.brokers.values();
        let count = brokers.map(|broker| broker.txretries).sum();
        if count > self.count {
            self.latest_at = Some(now);
        }
        self.count = count;
        self.latest_at.is_some_and(|at| now - at < RECENT)
    }
}

/// Whether the member has sent a second heartbeat of the consumer protocol, which shows that the
/// first was not refused for good. If the broker is too old for that protocol, librdkafka sends
/// none.
///
/// librdkafka 2.16 counts these heartbeats only in the total of a connection's requests.
fn has_repeated_heartbeat(statistics: &Statistics) -> bool {
    let Some(coordinator) = statistics.brokers.get(COORDINATOR) else {
        return false;
    };
    let other_requests: u64 = coordinator
        .req
        .iter()
        .filter(|(kind, _)| *kind != "ConsumerGroupHeartbeat")
        .map(|(_, count)| count.unsigned_abs())
        .sum();
    coordinator.tx >= other_requests + 2
}

fn needs_commit(statistics: &Statistics, assigned: &[Partition]) -> bool {
    assigned
        .iter()
        .filter_map(|partition| partition.facts(statistics))
        .any(|facts| facts.stored_offset >= 0 && facts.stored_offset != facts.committed_offset)
}

#[cfg(test)]
mod tests {
    use rdkafka::statistics::{self, Broker, ConsumerGroup, Topic};

    use super::*;
    use crate::consumer::broker::health::Status;

    /// A member that has an offset to commit in its one partition.
    struct Member {
        state: State,
        group: ConsumerGroup,
        broker: Broker,
        partition: statistics::Partition,
        assigned: Vec<Partition>,
    }

    impl Member {
        fn healthy(protocol: &str) -> Self {
            Self {
                state: State::new(&Settings::new([("group.protocol", protocol)])),
                group: ConsumerGroup {
                    state: "up".to_owned(),
                    join_state: "steady".to_owned(),
                    ..ConsumerGroup::default()
                },
                broker: Broker::default(),
                partition: statistics::Partition {
                    stored_offset: 5,
                    ..statistics::Partition::default()
                },
                assigned: vec![Partition {
                    topic: "orders".to_owned(),
                    number: 0,
                }],
            }
        }

        fn diagnose(&mut self, now: Instant) -> Option<String> {
            let topic = Topic {
                partitions: [(0, self.partition.clone())].into(),
                ..Topic::default()
            };
            let statistics = Statistics {
                cgrp: Some(self.group.clone()),
                brokers: [(COORDINATOR.to_owned(), self.broker.clone())].into(),
                topics: [("orders".to_owned(), topic)].into(),
                ..Statistics::default()
            };
            self.state.diagnose_group(&statistics, &self.assigned, now)
        }
    }

    #[test]
    fn under_the_consumer_protocol_a_member_is_spare_only_if_its_heartbeats_are_accepted() {
        for (protocol, heartbeats, retry_interval, is_reported) in [
            ("classic", 2, 1_000, true),
            ("consumer", 2, 1_000, false),
            ("consumer", 2, 3, true),
            ("consumer", 1, 1_000, true),
            ("consumer", 0, 1_000, true),
        ] {
            let (mut member, start) = (Member::healthy(protocol), Instant::now());
            member.assigned.clear();
            member.group.join_state = "init".to_owned();
            member.broker.req = [("ApiVersion".to_owned(), 2)].into();
            member.broker.tx = 2 + heartbeats;
            let mut problem = None;
            for second in 0..120 {
                member.broker.txretries = 1 + second / retry_interval;
                problem = member.diagnose(start + Duration::from_secs(second));
            }
            assert_eq!(problem.is_some(), is_reported, "{protocol}");
        }
    }

    #[test]
    fn a_missing_commit_is_reported_and_a_rebalance_neither_causes_nor_ends_the_report() {
        let (mut member, now) = (Member::healthy("classic"), Instant::now());
        for (join_state, committed_offset, samples, is_reported) in [
            ("steady", 0, 10, false),
            ("wait-join", 0, 100, false),
            ("steady", 0, 1, true),
            ("wait-join", 5, 100, true),
            ("steady", 5, 1, false),
        ] {
            member.group.join_state = join_state.to_owned();
            member.partition.committed_offset = committed_offset;
            let problems: Vec<_> = (0..samples).map(|_| member.diagnose(now)).collect();
            assert_eq!(problems[samples - 1].is_some(), is_reported, "{problems:?}");
        }
    }

    #[test]
    fn a_member_is_starting_until_it_has_joined_and_keeps_working_through_a_rebalance() {
        let health = Health::default();
        let outages = Outages::new(&Settings::new([("group.id", "billing")]), health.clone());
        health.set_joining(true);
        health.set_phase(Status::Working);
        assert_eq!(health.status(), Status::Starting);

        for (join_state, expected) in [
            ("wait-join", Status::Starting),
            ("steady", Status::Working),
            ("wait-join", Status::Working),
        ] {
            let mut group = Member::healthy("classic").group;
            group.join_state = join_state.to_owned();
            let statistics = Statistics {
                cgrp: Some(group),
                ..Statistics::default()
            };
            outages.check(&statistics, &[], &Survey::empty(), true, None);
            assert_eq!(health.status(), expected, "{join_state}");
        }
    }

    #[test]
    fn a_rebalance_is_reported_only_if_it_does_not_end() {
        let (mut member, start) = (Member::healthy("classic"), Instant::now());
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
