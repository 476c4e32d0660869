//! Dates the steps that wait for the schedule, which are removals and freezes. Every removal date
//! that inboxd shows comes from [`Timetable::removal_date`].
//!
//! Besides its scheduled runs, the service makes one after each midnight, one when a partition
//! expires, and one whenever a step is urgent. Those runs remove nothing, but they count towards
//! the removal delay.

use std::{cell::OnceCell, iter::successors, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    Conditions, Cron, Step, Target,
    expire::{may_go, reason_to_attach, removal_at},
    freeze::forecast_freezes,
    guard::CLOSE_AFTER,
    overdue::expiry_after_run,
    rules::plan,
};
use crate::service::inbox::{Day, Inbox, Partition, PartitionBy};

/// The run that closes yesterday's partition has begun by this time of the day.
const NIGHTLY_RUN: TimeDelta = TimeDelta::minutes(2);

/// A schedule may fire every second, so runs are followed in steps of this part of a removal delay.
const LONG_STEP: u32 = 4;

/// The shorter step near a long gap between two runs, which does not count in full.
const SHORT_STEP: u32 = 48;

/// A removal delay passes in far fewer steps, unless runs do not count it.
const MAX_STEPS: u32 = 1_000;

/// The future runs of one inbox.
pub(crate) struct Timetable<'a> {
    inbox: &'a Inbox,
    cron: &'a Cron,
    conditions: Conditions,
    runs_now: OnceCell<bool>,
}

impl<'a> Timetable<'a> {
    /// `conditions.now` is the time from which maintenance works, such as the end of a pause.
    pub(crate) fn new(inbox: &'a Inbox, cron: &'a Cron, conditions: Conditions) -> Self {
        Self {
            inbox,
            cron,
            conditions,
            runs_now: OnceCell::new(),
        }
    }

    /// When a step that is due at this time gets a scheduled run.
    pub(crate) fn scheduled_run(&self, due: DateTime<Utc>) -> Option<DateTime<Utc>> {
        if self.cron.has_just_fired(due) {
            return Some(due);
        }
        self.cron.next_after(due)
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

    /// When the service removes a partition, unless `keep_while` or a busy standby delays that.
    /// `None` if it stays for as long as nobody changes anything.
    pub(crate) fn removal_date(&self, partition: &Partition) -> Option<DateTime<Utc>> {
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
        self.follow_runs_until_removal(Partition {
            retained_from: recorded.or(Some(closed_at.max(conditions.now))),
            ..partition.clone()
        })
    }

    /// The removal date of a step's partition, which need not exist yet.
    pub(crate) fn removal_date_of(&self, target: &Target) -> Option<DateTime<Utc>> {
        let mut existing = self.inbox.partitions.iter();
        match existing.find(|it| it.name == target.partition) {
            Some(partition) => self.removal_date(partition),
            None => self.removal_date(&Partition::new(target.partition.clone(), target.range)),
        }
    }

    /// Counts the removal delay as the runs will. Each of them shortens what is left of it.
    fn follow_runs_until_removal(&self, mut partition: Partition) -> Option<DateTime<Utc>> {
        let rules = self.inbox.removal_rules();
        let expires_at = rules.expires_at(&partition)?;
        let mut run = self.conditions;
        if partition.expiry.is_none() {
            run.now = run.now.max(expires_at);
        } else if !self.runs_now() {
            run.now = self.any_run_from(run.now);
        }
        for _ in 0..MAX_STEPS {
            let now = run.now;
            let due = removal_at(&partition, rules, now)?;
            if due <= now {
                return self.scheduled_run(now);
            }
            partition.expiry = expiry_after_run(&partition, rules, run, Duration::ZERO);

            let run_after = |part: u32| {
                let step = (rules.delay / part).max(Duration::from_secs(1));
                self.any_run_from(due.min(now + step).max(expires_at))
            };
            run.now = run_after(LONG_STEP);
            if run.now > now + rules.delay / 2 {
                run.now = run_after(SHORT_STEP);
            }
        }
        None
    }

    /// Whether an urgent step makes the service start a run at once.
    fn runs_now(&self) -> bool {
        *self.runs_now.get_or_init(|| {
            let due = plan(self.inbox, self.conditions);
            due.iter().any(|step| step.phase.is_urgent())
        })
    }

    /// The first run that begins at this time or later, whether it is scheduled or not.
    fn any_run_from(&self, time: DateTime<Utc>) -> DateTime<Utc> {
        let just_before = time - TimeDelta::nanoseconds(1);
        let nightly = Day::containing(just_before - NIGHTLY_RUN).end() + NIGHTLY_RUN;
        let scheduled = self.cron.next_run(just_before, None);
        scheduled.map_or(nightly, |at| at.min(nightly))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    #[test]
    fn an_open_partition_is_dated_from_its_closing_whatever_the_delay() {
        // Today is the 22nd, and the retention period is three days.
        for (pattern, delay, expected) in [
            ("*/10 * * * *", DAY, "27 00:02"),
            ("0 3 * * *", DAY, "28 03:00"),
            ("0 0 * * *", DAY, "28 00:00"),
            ("0 12 * * *", DAY, "27 12:00"),
            ("0 3 * * *", Duration::ZERO, "26 03:00"),
            ("0 3 * * *", Duration::from_nanos(1), "26 03:00"),
        ] {
            let facts = Facts::guarded();
            let mut inbox = facts.inbox();
            inbox.stored.policy.removal_delay = delay;
            let cron = Cron::try_from(pattern.to_owned()).unwrap();
            let today = inbox.attached().find(|it| it.range == day(22).into());
            let date = Timetable::new(&inbox, &cron, facts.conditions).removal_date(today.unwrap());
            let date = date.unwrap().format("%d %H:%M").to_string();
            assert_eq!(date, expected, "{pattern}, {delay:?}");
        }
    }
}
