//! Dates the steps that wait for the schedule, which are removals and freezes. Every removal date
//! that inboxd shows comes from [`Timetable::removal_date`].
//!
//! A removal date means "not before". Every run counts towards the removal delay, and nobody knows
//! when a restart or another inbox will cause one. The date therefore assumes that all of the time
//! until then counts.

use std::{cell::OnceCell, iter::successors, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    Conditions, Cron, Step, Target,
    expire::{may_go, reason_to_attach, removal_at},
    freeze::forecast_freezes,
    guard::CLOSE_AFTER,
};
use crate::service::inbox::{Day, Inbox, Partition, PartitionBy};

/// Whatever its schedule, the service makes a run after each midnight.
const NIGHTLY: Duration = Duration::from_hours(24);

/// The run that closes a partition, or that first finds it expired, may be this late.
const LATENESS: TimeDelta = TimeDelta::minutes(1);

/// The future runs of one inbox.
pub(crate) struct Timetable<'a> {
    inbox: &'a Inbox,
    cron: &'a Cron,
    conditions: Conditions,
    longest_gap: OnceCell<Duration>,
}

impl<'a> Timetable<'a> {
    /// `conditions.now` is the time from which maintenance works, such as the end of a pause.
    pub(crate) fn new(inbox: &'a Inbox, cron: &'a Cron, conditions: Conditions) -> Self {
        Self {
            inbox,
            cron,
            conditions,
            longest_gap: OnceCell::new(),
        }
    }

    /// When a step that is due at this time gets a scheduled run.
    pub(crate) fn scheduled_run(&self, due: DateTime<Utc>) -> Option<DateTime<Utc>> {
        if self.cron.has_just_fired(due) {
            return Some(due);
        }
        self.cron.next_run(due, None)
    }

    /// The freezes up to this day. Each is due for one day only, and lapses without a run on it.
    pub(crate) fn freezes(&self, last_day: Day) -> Vec<(DateTime<Utc>, Step)> {
        let first = self.scheduled_run(self.conditions.now);
        let runs = successors(first, |at| self.scheduled_run(Day::containing(*at).end()));
        let mut freezes = Vec::new();
        for now in runs.take_while(|at| *at < last_day.end()) {
            let conditions = Conditions {
                now,
                ..self.conditions
            };
            let steps = forecast_freezes(self.inbox, conditions);
            freezes.extend(steps.into_iter().map(|step| (now, step)));
        }
        freezes
    }

    /// The time before which no scheduled run removes a partition. `None` if it stays for as long
    /// as nobody changes anything.
    pub(crate) fn removal_date(&self, partition: &Partition) -> Option<DateTime<Utc>> {
        self.scheduled_run(self.earliest_due(partition)?)
    }

    /// The removal date of a step's partition, which need not exist yet.
    pub(crate) fn removal_date_of(&self, target: &Target) -> Option<DateTime<Utc>> {
        let mut existing = self.inbox.partitions.iter();
        match existing.find(|it| it.name == target.partition) {
            Some(partition) => self.removal_date(partition),
            None => self.removal_date(&Partition::new(target.partition.clone(), target.range)),
        }
    }

    /// The time by which a service that keeps running removes a partition, unless something blocks
    /// that. A gap between two runs counts for at most half of the removal delay. So only one gap
    /// can lose time, because a second such gap completes the delay.
    pub(crate) fn latest_removal(&self, partition: &Partition) -> Option<DateTime<Utc>> {
        let mut due = self.earliest_due(partition)?;
        let delay = self.inbox.removal_rules().delay;
        if !delay.is_zero() {
            let measure = || self.cron.longest_interval(self.conditions.now).min(NIGHTLY);
            due += self
                .longest_gap
                .get_or_init(measure)
                .saturating_sub(delay / 2);
        }
        self.cron.next_run(due + LATENESS, None)
    }

    /// The partition's expiry, plus what is left of its removal delay.
    fn earliest_due(&self, partition: &Partition) -> Option<DateTime<Utc>> {
        let (inbox, conditions) = (self.inbox, self.conditions);
        let is_ours_to_remove =
            may_go(partition, inbox) || reason_to_attach(partition, inbox, conditions).is_some();
        if !is_ours_to_remove || inbox.is_pinned() || !conditions.clocks_agree {
            return None;
        }

        // A partition that still takes rows is closed just after its end, or else by the next run.
        let mut closed_at = partition.range.to.instant()?;
        if inbox.partition_by == PartitionBy::InboxDay {
            closed_at += CLOSE_AFTER;
        }
        let has_ended = partition.range.ends_by(conditions.now);
        let recorded = partition.retained_from.filter(|_| has_ended);
        let closed = Partition {
            retained_from: recorded.or(Some(closed_at.max(conditions.now))),
            ..partition.clone()
        };
        removal_at(&closed, inbox.removal_rules(), conditions.now)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::{prelude::*, sample::select};

    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::QualifiedName,
        plan::{Action, plan, simulate_steps},
    };

    fn cron(pattern: &str) -> Cron {
        Cron::try_from(pattern.to_owned()).unwrap()
    }

    #[test]
    fn an_open_partition_is_dated_from_its_closing_whatever_the_delay() {
        // Today is Tuesday the 22nd, and the retention period is three days.
        for (pattern, delay, expected) in [
            ("*/10 * * * *", DAY, ["27 00:01", "27 00:10"]),
            ("0 3 * * *", DAY, ["27 03:00", "28 03:00"]),
            ("0 0 * * *", DAY, ["27 00:01", "28 00:00"]),
            ("0 15 * * *", DAY, ["27 15:00", "27 15:00"]),
            ("0 3 * * 0", DAY, ["27 03:00", "03 03:00"]),
            ("0 3 * * *", 2 * DAY, ["28 03:00", "28 03:00"]),
            ("0 3 * * *", Duration::ZERO, ["26 03:00", "26 03:00"]),
        ] {
            let facts = Facts::guarded();
            let mut inbox = facts.inbox();
            inbox.stored.policy.removal_delay = delay;
            let cron = cron(pattern);
            let timetable = Timetable::new(&inbox, &cron, facts.conditions);
            let today = inbox.attached().find(|it| it.range == day(22).into());
            let dates = [Timetable::removal_date, Timetable::latest_removal]
                .map(|date| date(&timetable, today.unwrap()).unwrap())
                .map(|date| date.format("%d %H:%M").to_string());
            assert_eq!(dates, expected, "{pattern}, {delay:?}");
        }
    }

    /// A service with one or more inboxes.
    #[derive(Debug)]
    struct Service {
        cron: Cron,
        inboxes: Vec<Inbox>,
        restarts: Vec<DateTime<Utc>>,
        /// How long after [`CLOSE_AFTER`] the nightly run begins.
        lateness: TimeDelta,
    }

    /// A removal, with all that was said about it.
    #[derive(Debug, Clone, Default)]
    struct Removal {
        at: DateTime<Utc>,
        dates: Vec<DateTime<Utc>>,
        latest: Option<DateTime<Utc>>,
    }

    impl Service {
        /// Makes the runs of some days. It notes the dates before and after about one in `stride`.
        fn live(mut self, days: u32, stride: usize) -> Vec<Removal> {
            let mut now = at(22, 12);
            let end = now + days * DAY;
            let mut announced = vec![BTreeMap::new(); self.inboxes.len()];
            let mut removals = Vec::new();
            for number in 0.. {
                for (inbox, announced) in self.inboxes.iter_mut().zip(&mut announced) {
                    let is_noted = number % stride == 0;
                    if is_noted {
                        announce(inbox, &self.cron, now, announced);
                    }
                    for name in run(inbox, now, self.cron.has_just_fired(now)) {
                        let removal = announced.remove(&name).unwrap();
                        removals.push(Removal { at: now, ..removal });
                    }
                    if is_noted {
                        announce(inbox, &self.cron, now + TimeDelta::seconds(1), announced);
                    }
                }
                now = self.next_run(now + TimeDelta::seconds(1));
                if now > end {
                    break;
                }
            }
            removals
        }

        /// A run follows the schedule, midnight, a restart, and the expiry of any partition.
        fn next_run(&self, now: DateTime<Utc>) -> DateTime<Utc> {
            let today = Day::containing(now);
            let nightly = [today.start(), today.end()].map(|at| at + CLOSE_AFTER + self.lateness);
            let expiries = self.inboxes.iter().flat_map(|inbox| {
                let rules = inbox.removal_rules();
                inbox.attached().filter_map(move |it| rules.expires_at(it))
            });
            let unscheduled = expiries.chain(nightly).chain(self.restarts.iter().copied());
            let scheduled = self.cron.next_after(now - TimeDelta::seconds(1));
            let runs = unscheduled.chain(scheduled);
            runs.filter(|at| *at >= now).min().unwrap()
        }
    }

    fn announce(
        inbox: &Inbox,
        cron: &Cron,
        now: DateTime<Utc>,
        announced: &mut BTreeMap<QualifiedName, Removal>,
    ) {
        let timetable = Timetable::new(inbox, cron, Conditions::at(now));
        for partition in inbox.attached() {
            let removal = announced.entry(partition.name.clone()).or_default();
            removal.dates.extend(timetable.removal_date(partition));
            // As an adoption does, this is asked only at the start.
            if now == at(22, 12) {
                removal.latest = timetable.latest_removal(partition);
            }
        }
    }

    /// Makes one run, and returns the partitions that it has dropped.
    fn run(inbox: &mut Inbox, now: DateTime<Utc>, is_scheduled: bool) -> Vec<QualifiedName> {
        let conditions = Conditions::at(now);
        let mut steps = plan(inbox, conditions);
        steps.retain(|step| is_scheduled || !step.phase.waits_for_schedule());
        simulate_steps(inbox, &steps, conditions, Duration::ZERO);

        let mut dropped = Vec::new();
        for step in steps {
            match (step.action, &mut inbox.guard) {
                (Action::Drop(target), _) => dropped.push(target.partition),
                // The forecast dates a closing back to midnight, which a real run does not.
                (Action::Close { until }, Some(guard)) => {
                    guard.closings.insert(until, now);
                }
                _ => {}
            }
        }
        inbox.set_retention_starts();
        dropped
    }

    fn inbox() -> impl Strategy<Value = Inbox> {
        let delay_hours = select(vec![0, 1, 10, 24, 24, 24, 50_u32]);
        (any::<bool>(), 48..96_u32, delay_hours).prop_map(|(is_guarded, retention, delay)| {
            let facts = if is_guarded {
                Facts::guarded()
            } else {
                Facts::by_message_id()
            };
            let mut inbox = facts.inbox();
            inbox.stored.policy.retention = Some(retention * HOUR);
            inbox.stored.policy.removal_delay = delay * HOUR;
            inbox
        })
    }

    fn sparse_schedule() -> impl Strategy<Value = Cron> {
        let minute = prop_oneof![Just(0), 0..60];
        let days = select(vec!["* * *", "* * 0", "* * 3", "* * 1-5", "*/3 * *"]);
        (minute, 0..24, select(vec!["", "", ",23"]), days).prop_map(
            |(minute, hour, second_hour, days)| {
                cron(&format!("{minute} {hour}{second_hour} {days}"))
            },
        )
    }

    fn service(schedule: impl Strategy<Value = Cron>) -> impl Strategy<Value = Service> {
        let inboxes = prop::collection::vec(inbox(), 1..3);
        // Half of the restarts come just after a full hour, where they may count as scheduled.
        let restart = (13..300_i64, prop_oneof![0..12_i64, 0..60_i64])
            .prop_map(|(hour, minute)| at(22, hour) + TimeDelta::minutes(minute));
        let restarts = prop::collection::vec(restart, 0..12);
        (schedule, inboxes, restarts, 0..60_i64).prop_map(|(cron, inboxes, restarts, seconds)| {
            Service {
                cron,
                inboxes,
                restarts,
                lateness: TimeDelta::seconds(seconds),
            }
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn no_scheduled_run_removes_a_partition_before_any_of_its_dates(
            service in service(sparse_schedule()),
        ) {
            let removals = service.live(14, 1);
            prop_assert!(!removals.is_empty());
            for Removal { at, dates, latest } in removals {
                prop_assert!(dates.iter().all(|date| *date <= at), "{at}, after {dates:?}");
                prop_assert!(latest.is_none_or(|latest| at <= latest), "{at}, not by {latest:?}");
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4))]

        #[test]
        fn the_default_schedule_removes_in_the_first_run_after_the_date(
            service in service(Just(Cron::default())),
        ) {
            // The interval of the schedule, and the lateness of the nightly run.
            let allowed = TimeDelta::zero()..=TimeDelta::minutes(11);
            let removals = service.live(6, 17);
            prop_assert!(!removals.is_empty());
            for Removal { at, dates, .. } in removals {
                let is_exact = dates.iter().all(|date| allowed.contains(&(at - *date)));
                prop_assert!(is_exact, "{at}, after {dates:?}");
            }
        }
    }
}
