//! Dates the steps that wait for the schedule, which are removals and freezes. Every removal date
//! that inboxd shows comes from [`Timetable::removal_date`].
//!
//! Besides its scheduled runs, the service makes one after each midnight, one when a partition
//! expires, and one whenever a step is urgent. Those runs remove nothing, but they count towards
//! the removal delay.

use std::{iter::successors, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    Conditions, Cron, Step, Target,
    expire::{may_go, reason_to_attach, removal_at},
    freeze::forecast_freezes,
    overdue::expiry_after_run,
    rules::plan,
};
use crate::service::inbox::{Day, Inbox, Partition};

/// The run that closes yesterday's partition has begun by this time of the day.
const NIGHTLY_RUN: TimeDelta = TimeDelta::minutes(2);

/// A schedule may fire every second, so runs are followed in steps of this part of a removal delay.
const LONG_STEP: u32 = 4;

/// The shorter step near a long gap between two runs, which does not count in full.
const SHORT_STEP: u32 = 48;

/// The future runs of one inbox.
pub(crate) struct Timetable<'a> {
    inbox: &'a Inbox,
    cron: &'a Cron,
    conditions: Conditions,
    /// Whether an urgent step makes the service start a run at once.
    runs_now: bool,
}

impl<'a> Timetable<'a> {
    /// `conditions.now` is the time from which maintenance works, such as the end of a pause.
    pub(crate) fn new(inbox: &'a Inbox, cron: &'a Cron, conditions: Conditions) -> Self {
        let due = plan(inbox, conditions);
        Self {
            inbox,
            cron,
            conditions,
            runs_now: due.iter().any(|step| step.phase.is_urgent()),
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

        // A partition that still takes rows is closed at its end, or else by the next run.
        let end = partition.range.to.instant();
        let closed_at = end.map(|end| end.max(conditions.now));
        self.follow_runs_until_removal(Partition {
            retained_from: partition.retained_from.or(closed_at),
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
        } else if !self.runs_now {
            run.now = self.any_run_from(run.now);
        }
        loop {
            let now = run.now;
            let due = removal_at(&partition, rules, now)?;
            if due <= now {
                return self.scheduled_run(now);
            }
            partition.expiry = expiry_after_run(&partition, rules, run, Duration::ZERO);

            let run_after =
                |step| self.any_run_from(due.min(now + rules.delay / step).max(expires_at));
            run.now = run_after(LONG_STEP);
            if run.now > now + rules.delay / 2 {
                run.now = run_after(SHORT_STEP);
            }
        }
    }

    /// The first run that begins at this time or later, whether it is scheduled or not.
    fn any_run_from(&self, time: DateTime<Utc>) -> DateTime<Utc> {
        let just_before = time - TimeDelta::nanoseconds(1);
        let nightly = Day::containing(just_before - NIGHTLY_RUN).end() + NIGHTLY_RUN;
        let scheduled = self.cron.next_run(just_before, None);
        scheduled.map_or(nightly, |at| at.min(nightly))
    }
}
