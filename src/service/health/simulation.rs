//! Tests the planner and the health checks together, over seven simulated weeks with random
//! policies, schedules and disturbances. [`Oracle`] judges them by what the documentation promises.

use std::{collections::BTreeMap, time::Duration};

use chrono::{DateTime, Utc};
use proptest::{option, prelude::*, sample::select};

use super::{
    ProblemKind,
    status::{Evidence, judge},
};
use crate::service::{
    fixtures::{DAY, HOUR, at, retention},
    inbox::*,
    plan::{self, Action, Step},
    postgres::{Pause, catalog::statistics::Statistics},
    run::command::Command,
};

type Time = DateTime<Utc>;

/// Time advances in ticks of half a day, at 03:00 and at 15:00.
const TICK: Duration = Duration::from_hours(12);
const TICKS: u32 = 98;

/// After a downtime, the first pass of a run opens today, and the second closes all past
/// partitions.
const MAX_PASSES: u32 = 2;

/// What starts the runs, and after how many ticks.
#[derive(Debug, Clone, Copy)]
enum Schedule {
    /// The service also makes a run without removals at every other tick.
    Service(u32),
    /// A cron job calls `inboxd run`.
    Cron(u32),
}

#[derive(Debug, Clone)]
enum Event {
    Change(Settings),
    /// The process gets settings that it does not store, as after a restore.
    Configure(Settings),
    /// The process starts with these settings, and stores them.
    Restart(Settings),
    /// Holds the oldest partition for some ticks.
    Hold(u32),
    /// Pauses maintenance for some ticks.
    Pause(u32),
    /// No run takes place for some ticks.
    Downtime(u32),
    /// From now on, the service is down at the times of its schedule.
    MissSchedule,
    ManualRun,
    /// The guard loses its filter, as after `pg_upgrade`. Its builds take some ticks.
    LoseFilter(u32),
}

/// Events that take place in turn: the first at the tick `start`, and another after each `period`.
#[derive(Debug, Clone)]
struct Disturbance {
    events: Vec<Event>,
    start: u32,
    period: Option<u32>,
}

impl Disturbance {
    fn event_at(&self, tick: u32) -> Option<&Event> {
        let since_start = tick.checked_sub(self.start)?;
        let period = self.period.unwrap_or(TICKS);
        let turn = (since_start / period) as usize % self.events.len();
        since_start
            .is_multiple_of(period)
            .then(|| &self.events[turn])
    }
}

/// What the oracle knows about one partition.
#[derive(Default)]
struct Life {
    closed_at: Option<Time>,
    /// When its removal delay last had to start again.
    restarted_at: Option<Time>,
    is_held: bool,
    /// The first run of those that have found it expired by the stored policy, without a break.
    watched_since: Option<Time>,
    /// The releases of holds at which it had expired.
    releases: Vec<Time>,
}

/// Follows what happens to the inbox, without the planner's code or the state that it records.
struct Oracle {
    policy: Policy,
    configured: Settings,
    /// The partitions that exist, by the end of their range.
    partitions: BTreeMap<Time, Life>,
    changes: Vec<Time>,
    resumes: Vec<Time>,
    /// The filter covers the partitions that end by this time.
    filtered_until: Option<Time>,
    /// The runs outside a pause, each with the stored retention at its time.
    runs: Vec<(Time, Duration)>,
    /// Each `inboxd run`, with the time since the run before it.
    gaps: Vec<(Time, Duration)>,
}

impl Oracle {
    fn retention(&self) -> Duration {
        let longer = self.policy.retention.max(self.configured.retention);
        longer.unwrap()
    }

    fn delay(&self) -> Duration {
        let configured = self.configured.removal_delay.unwrap_or_default();
        self.policy.removal_delay.max(configured)
    }

    /// Whether the process removes nothing, because its `keep_while` is not the stored one.
    fn has_other_condition(&self) -> bool {
        let configured = self.configured.keep_while.as_ref();
        configured.is_some_and(|text| !text.is_empty())
            && configured != self.policy.keep_while.as_ref()
    }

    fn note_change(&mut self, settings: &Settings, now: Time) {
        let new = settings.apply_to(&self.policy);
        let old = std::mem::replace(&mut self.policy, new.clone());
        let has_lost_condition = old.keep_while.is_some() && old.keep_while != new.keep_while;
        let drops_now = (old.on_expiry, new.on_expiry) == (OnExpiry::Keep, OnExpiry::Drop);
        for life in self.partitions.values_mut() {
            let had_expired = life
                .closed_at
                .is_some_and(|closed_at| closed_at + old.retention.unwrap() <= now);
            if has_lost_condition || drops_now || (new.retention < old.retention && !had_expired) {
                life.restarted_at = Some(now);
            }
        }
        if new != old {
            self.changes.push(now);
        }
    }

    fn note_run(&mut self, now: Time) {
        let stored_retention = self.policy.retention.unwrap();
        self.runs.push((now, stored_retention));
        let (retention, has_other_condition) = (self.retention(), self.has_other_condition());
        for (end, life) in &mut self.partitions {
            if *end <= now {
                life.closed_at.get_or_insert(now);
            }
            let has_outlived = |period| life.closed_at.is_some_and(|at| at + period <= now);
            if has_other_condition || !has_outlived(retention) {
                life.restarted_at = Some(now);
            }
            let has_expired = has_outlived(stored_retention);
            life.watched_since = life.watched_since.or(Some(now)).filter(|_| has_expired);
        }
    }

    /// Panics unless the partition may be removed now, and in this way.
    fn note_removal(&mut self, end: Time, is_dropped: bool, now: Time) {
        let life = self.partitions.remove(&end).unwrap();
        let expired_at = life.closed_at.expect("removed while open") + self.retention();
        let delay_from = expired_at.max(life.restarted_at.unwrap_or(expired_at));
        assert!(!life.is_held, "{end} was removed during a hold");
        assert!(!self.has_other_condition(), "{end} may have open work");
        assert!(delay_from + self.delay() <= now, "{end} went early: {now}");

        let choices = [Some(self.policy.on_expiry), self.configured.on_expiry];
        assert_eq!(is_dropped, !choices.contains(&Some(OnExpiry::Keep)));
    }

    fn uncovered_past_partitions(&self, now: Time) -> usize {
        let is_uncovered = |end: &&Time| **end <= now && Some(**end) > self.filtered_until;
        self.partitions.keys().filter(is_uncovered).count()
    }

    /// The latest of these events that may still give a partition more time. Once a run has seen
    /// one that came after the partition's expiry, no later one does.
    fn last_excuse(&self, events: &[Time], life: &Life) -> Option<Time> {
        let noted_at = life.watched_since.and_then(|since| {
            let mut runs = self.runs.iter().filter(|(run, _)| *run > since);
            let (run, _) = runs.find(|(run, retention)| {
                let while_expired = life.closed_at.unwrap() + *retention..=*run;
                events
                    .iter()
                    .any(|at| *at > since && while_expired.contains(at))
            })?;
            Some(run)
        });
        let counts = |at: &Time| noted_at.is_none_or(|noted_at| at <= noted_at);
        events.iter().copied().rfind(counts)
    }

    /// Whether a partition has had all the time that it may get, with a run after each `interval`.
    fn has_overdue_partition(&self, interval: Duration, now: Time) -> bool {
        self.partitions.iter().any(|(end, life)| {
            let expired_at = life.closed_at.unwrap_or(*end) + self.retention();
            let excuses = [&self.changes, &self.resumes, &life.releases];
            let start = excuses
                .into_iter()
                .filter_map(|events| self.last_excuse(events, life))
                .fold(expired_at, Ord::max);

            // `inboxd run` cannot tell a downtime from a sparse schedule.
            let since = life.watched_since.unwrap_or(now);
            let gaps = self.gaps.iter().filter(|(at, _)| *at >= since);
            let interval = gaps.map(|(_, gap)| *gap).fold(interval, Ord::max);
            !life.is_held && start + self.delay() + 3 * interval + 3 * DAY < now
        })
    }
}

struct World {
    /// Has the inbox, the time and the pause.
    evidence: Evidence,
    oracle: Oracle,
    schedule: Schedule,
    last_run_at: Time,
    down_until: Time,
    building_until: Time,
    misses_schedule: bool,
    /// The end of the held partition, and the time of its release.
    hold: Option<(Time, Time)>,
}

impl World {
    fn new(settings: &Settings, partition_by: PartitionBy, schedule: Schedule) -> Self {
        let now = at(1, 3);
        let today = Day::containing(now);
        let policy = settings.apply_to(&Policy {
            retention: Some(2 * DAY),
            ahead: 2,
            ..Policy::default()
        });
        let mut inbox = Inbox::example("inbox", policy.clone(), [today]);
        inbox.partition_by = partition_by;
        inbox.guard = (partition_by == PartitionBy::InboxDay).then(|| GuardState::new(0, today));
        inbox.set_retention_starts();

        let mut evidence = Evidence::default();
        evidence.observation.now = now;
        evidence.observation.inboxes.push(inbox);
        // All simulated partitions have the oid 0.
        let large = Statistics {
            index_bytes: Some(100_000_000),
            ..Statistics::default()
        };
        evidence.statistics.insert(0, large);
        let oracle = Oracle {
            policy,
            configured: Settings::default(),
            partitions: BTreeMap::new(),
            changes: Vec::new(),
            resumes: Vec::new(),
            filtered_until: None,
            runs: Vec::new(),
            gaps: Vec::new(),
        };
        let mut world = Self {
            evidence,
            oracle,
            schedule,
            last_run_at: now,
            down_until: now,
            building_until: now,
            misses_schedule: false,
            hold: None,
        };
        world.add_partition(today.end());
        world
    }

    fn now(&self) -> Time {
        self.evidence.observation.now
    }

    fn inbox(&mut self) -> &mut Inbox {
        &mut self.evidence.observation.inboxes[0]
    }

    fn interval(&self) -> Duration {
        let (Schedule::Service(ticks) | Schedule::Cron(ticks)) = self.schedule;
        ticks * TICK
    }

    fn add_partition(&mut self, end: Time) {
        let is_closed_by_its_end = self.inbox().partition_by == PartitionBy::MessageId;
        let life = Life {
            closed_at: is_closed_by_its_end.then_some(end),
            ..Life::default()
        };
        self.oracle.partitions.insert(end, life);
    }

    /// Lets half a day pass with these events, and returns the problems that a check then finds.
    fn live(&mut self, tick: u32, disturbances: &[Disturbance]) -> Vec<ProblemKind> {
        self.evidence.observation.now = at(1, 3) + tick * TICK;
        self.end_pause_and_hold();
        for event in disturbances.iter().filter_map(|one| one.event_at(tick)) {
            self.apply(event);
        }

        let is_up = self.down_until <= self.now();
        let mut is_service_running = false;
        match self.schedule {
            Schedule::Service(period) => {
                let is_scheduled = (tick + 1).is_multiple_of(period);
                is_service_running = is_up && !(is_scheduled && self.misses_schedule);
                if is_service_running {
                    self.run(Some(self.interval()), is_scheduled);
                }
            }
            Schedule::Cron(period) if is_up && tick.is_multiple_of(period) => self.run(None, true),
            Schedule::Cron(_) => {}
        }

        // The other checks are those of `inboxd status`, which does not know the schedule.
        let is_checked_by_service = is_service_running && tick.is_multiple_of(3);
        self.evidence.observation.schedule_interval =
            is_checked_by_service.then_some(self.interval());
        let problems = judge(&self.evidence, &Command::default());
        problems.iter().map(|problem| problem.kind).collect()
    }

    fn end_pause_and_hold(&mut self) {
        let now = self.now();
        let observation = &mut self.evidence.observation;
        if let Some(pause) = observation.pause.take_if(|pause| pause.until <= now) {
            observation.resumed_at = Some(pause.until);
            self.oracle.resumes.push(pause.until);
        }
        if let Some((end, _)) = self.hold.take_if(|(_, until)| *until <= now) {
            self.set_hold(end, false);
        }
    }

    fn apply(&mut self, event: &Event) {
        let now = self.now();
        match event {
            Event::Change(settings) => {
                self.inbox().change_policy(settings, now);
                self.oracle.note_change(settings, now);
            }
            Event::Configure(settings) => {
                self.inbox().configured = Safeguards::of_settings(settings);
                self.oracle.configured = settings.clone();
            }
            Event::Restart(settings) => {
                self.apply(&Event::Configure(settings.clone()));
                self.apply(&Event::Change(settings.clone()));
            }
            Event::Hold(ticks) if self.hold.is_none() => {
                if let Some(&end) = self.oracle.partitions.keys().next() {
                    self.hold = Some((end, now + *ticks * TICK));
                    self.set_hold(end, true);
                }
            }
            Event::Hold(_) => {}
            Event::Pause(ticks) => {
                let (until, reason) = (now + *ticks * TICK, String::new());
                self.evidence.observation.pause = Some(Pause { until, reason });
            }
            Event::Downtime(ticks) => self.down_until = now + *ticks * TICK,
            Event::MissSchedule => self.misses_schedule = true,
            Event::ManualRun => self.run(None, true),
            Event::LoseFilter(ticks) => {
                self.building_until = now + *ticks * TICK;
                self.lose_filter();
            }
        }
    }

    fn lose_filter(&mut self) {
        self.oracle.filtered_until = None;
        if let Some(guard) = &mut self.inbox().guard {
            guard.filter = None;
        }
    }

    fn set_hold(&mut self, end: Time, is_held: bool) {
        let released_at = (!is_held).then_some(self.now());
        let inbox = self.inbox();
        let rules = inbox.removal_rules();
        let mut partitions = inbox.partitions.iter_mut();
        let partition = partitions.find(|partition| partition.range.to == Bound::At(end));
        let partition = partition.unwrap();
        partition.expiry = plan::expiry_after_hold(partition, rules, released_at);
        let hold = is_held.then(|| (Day::containing(end).plus(-1), String::new()));
        partition.marker.as_mut().unwrap().holds = hold.into_iter().collect();

        let life = self.oracle.partitions.get_mut(&end).unwrap();
        life.is_held = is_held;
        life.restarted_at = released_at;
        let expired_at = life
            .closed_at
            .map(|at| at + self.oracle.policy.retention.unwrap());
        let is_after_expiry = |at: &Time| expired_at.is_some_and(|expired_at| expired_at <= *at);
        life.releases.extend(released_at.filter(is_after_expiry));
    }

    /// Makes a run. `schedule_interval` is `None` for `inboxd run`.
    fn run(&mut self, schedule_interval: Option<Duration>, may_remove: bool) {
        let now = self.now();
        let gap = (now - self.last_run_at).to_std().unwrap();
        self.last_run_at = now;
        self.evidence.observation.schedule_interval = schedule_interval;
        let conditions = self.evidence.observation.conditions();
        if !conditions.is_paused {
            self.oracle.note_run(now);
        }
        if schedule_interval.is_none() {
            self.oracle.gaps.push((now, gap));
        }

        for _ in 0..MAX_PASSES {
            self.evidence.observation.advance_removed_until();
            let mut steps = plan::plan(self.inbox(), conditions);
            steps.retain(|step| may_remove || !step.phase.waits_for_schedule());
            plan::simulate_steps(self.inbox(), &steps, conditions, gap);
            for step in &steps {
                self.note_step(step);
            }
            if steps.is_empty() {
                break;
            }
        }
        if now < self.building_until {
            self.lose_filter();
        }
    }

    fn note_step(&mut self, step: &Step) {
        let end = |target: &plan::Target| target.range.to.instant().unwrap();
        match &step.action {
            Action::Create(target) => self.add_partition(end(target)),
            Action::Close { until } => self.oracle.filtered_until = Some(until.start()),
            Action::Drop(target) | Action::Keep(target) => {
                assert!(self.evidence.observation.pause.is_none());
                let is_dropped = matches!(step.action, Action::Drop(_));
                let now = self.now();
                self.oracle.note_removal(end(target), is_dropped, now);
            }
            _ => {}
        }
    }
}

fn settings() -> impl Strategy<Value = Settings> {
    let values = (
        option::of(1..7_u32),
        option::of(select(vec![0, 12, 24, 72_u32])),
        option::of(select(vec![OnExpiry::Drop, OnExpiry::Keep])),
        option::weighted(0.3, select(vec!["", "open", "failed"])),
    );
    values.prop_map(|(days, hours, on_expiry, keep_while)| Settings {
        retention: days.map(|days| days * DAY),
        removal_delay: hours.map(|hours| hours * HOUR),
        on_expiry,
        keep_while: keep_while.map(String::from),
        ..Settings::default()
    })
}

fn schedule() -> impl Strategy<Value = Schedule> {
    use Schedule::*;
    select(vec![Service(1), Service(2), Service(14), Cron(2), Cron(14)])
}

fn partition_by() -> impl Strategy<Value = PartitionBy> {
    select(vec![PartitionBy::InboxDay, PartitionBy::MessageId])
}

/// The events that an operator causes on purpose.
fn command() -> impl Strategy<Value = Event> {
    let ticks = || prop_oneof![1..3_u32, 1..30_u32];
    prop_oneof![
        3 => settings().prop_map(Event::Change),
        1 => ticks().prop_map(Event::Hold),
        1 => ticks().prop_map(Event::Pause),
    ]
}

fn disturbance() -> impl Strategy<Value = Disturbance> {
    let event = prop_oneof![
        10 => command(),
        1 => settings().prop_map(Event::Configure),
        3 => settings().prop_map(Event::Restart),
        2 => (1..30_u32).prop_map(Event::Downtime),
        2 => Just(Event::MissSchedule),
        1 => Just(Event::ManualRun),
        2 => (0..6_u32).prop_map(Event::LoseFilter),
    ];
    let period = option::of(select(vec![1, 2, 6]));
    (prop::collection::vec(event, 1..3), 1..50_u32, period).prop_map(|(events, start, period)| {
        Disturbance {
            events,
            start,
            period,
        }
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn nothing_is_removed_that_should_stay_and_no_partition_stays_overdue_in_silence(
        settings in settings(),
        partition_by in partition_by(),
        schedule in schedule(),
        disturbances in prop::collection::vec(disturbance(), 1..5),
    ) {
        let mut world = World::new(&settings, partition_by, schedule);
        for tick in 0..TICKS {
            let problems = world.live(tick, &disturbances);
            let is_slow = partition_by == PartitionBy::InboxDay
                && world.oracle.uncovered_past_partitions(world.now()) >= 2;
            let warns_of_filter = problems.contains(&ProblemKind::Filter);
            if is_slow {
                let misses_runs = problems.contains(&ProblemKind::MissingPartition);
                prop_assert!(warns_of_filter || misses_runs, "only {problems:?} at tick {tick}");
            } else {
                prop_assert!(!warns_of_filter, "a false alarm at tick {tick}");
            }

            let is_paused = world.evidence.observation.pause.is_some();
            if !is_paused && world.oracle.has_overdue_partition(world.interval(), world.now()) {
                let reports: &[_] = if world.oracle.has_other_condition() {
                    &[ProblemKind::PolicyMismatch]
                } else {
                    // A missing partition means that no runs take place, and says so.
                    &[ProblemKind::OverduePartition, ProblemKind::MissingPartition]
                };
                let is_reported = reports.iter().any(|kind| problems.contains(kind));
                prop_assert!(is_reported, "only {problems:?} at tick {tick}");
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_single_command_makes_no_partition_overdue(
        settings in settings(),
        partition_by in partition_by(),
        schedule in schedule(),
        command in command(),
        start in 10..50_u32,
    ) {
        let mut world = World::new(&settings, partition_by, schedule);
        let disturbances = [Disturbance { events: vec![command], start, period: None }];
        for tick in 0..TICKS {
            let problems = world.live(tick, &disturbances);
            prop_assert!(!problems.contains(&ProblemKind::OverduePartition), "at tick {tick}");
        }
    }
}

#[test]
fn an_undisturbed_inbox_never_warns_even_on_a_weekly_schedule() {
    use Schedule::*;
    for schedule in [Service(1), Service(14), Cron(2), Cron(14)] {
        for hours in [0, 24, 240] {
            let settings = Settings {
                removal_delay: Some(hours * HOUR),
                ..Settings::default()
            };
            let mut world = World::new(&settings, PartitionBy::InboxDay, schedule);
            for tick in 0..TICKS {
                let mut problems = world.live(tick, &[]);
                // From the day after its last run, a weekly cron job is behind with new partitions.
                if world.last_run_at + DAY <= world.now() {
                    problems.retain(|kind| *kind != ProblemKind::MissingPartition);
                }
                assert_eq!(problems, [], "{schedule:?}, {hours} hours, tick {tick}");
            }
            assert!(!world.oracle.partitions.contains_key(&at(2, 0)));
        }
    }
}

#[test]
fn two_retentions_that_alternate_daily_remove_what_neither_keeps() {
    let deployments = [Disturbance {
        events: vec![Event::Change(retention(3)), Event::Change(retention(2))],
        start: 0,
        period: Some(1),
    }];
    let mut world = World::new(&retention(3), PartitionBy::InboxDay, Schedule::Service(1));
    for tick in 0..30 {
        world.live(tick, &deployments);
        let oldest_end = *world.oracle.partitions.keys().next().unwrap();
        assert!(world.now() < oldest_end + 5 * DAY, "at tick {tick}");
    }
}

#[test]
fn a_delay_that_is_restarted_every_day_ends_in_a_warning() {
    let change = |on_expiry| {
        Event::Change(Settings {
            on_expiry: Some(on_expiry),
            ..Settings::default()
        })
    };
    let deployments = [Disturbance {
        events: vec![change(OnExpiry::Drop), change(OnExpiry::Keep)],
        start: 0,
        period: Some(1),
    }];
    let mut world = World::new(&retention(2), PartitionBy::InboxDay, Schedule::Service(1));
    let problems = (0..20).map(|tick| world.live(tick, &deployments)).last();
    assert_eq!(problems.unwrap(), [ProblemKind::OverduePartition]);
}

#[test]
fn a_daily_job_with_another_keep_while_than_the_service_ends_in_a_warning() {
    let keep_while = |condition: &str| Settings {
        keep_while: Some(condition.into()),
        ..Settings::default()
    };
    let job_and_service = [Disturbance {
        events: vec![
            Event::Change(keep_while("failed")),
            Event::Restart(keep_while("open")),
        ],
        start: 0,
        period: Some(1),
    }];
    let mut world = World::new(&retention(2), PartitionBy::InboxDay, Schedule::Service(1));
    let problems = (0..20)
        .map(|tick| world.live(tick, &job_and_service))
        .last();
    assert!(problems.unwrap().contains(&ProblemKind::OverduePartition));
}
