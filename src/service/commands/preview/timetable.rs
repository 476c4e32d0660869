//! Dates the steps that wait for the schedule, which are removals and freezes.
//!
//! Besides its scheduled runs, the service makes one after each midnight, and one whenever a step
//! is urgent. Those runs remove nothing, but they count towards the removal delay.

use std::{iter::successors, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};

use crate::service::{
    config::Cron,
    inbox::{Day, Inbox, Partition, QualifiedName},
    plan::{self, Conditions, Step, Target, expiry_after_run, is_referenced, removal_at},
};

/// The run that closes yesterday's partition has begun by this time of the day.
const NIGHTLY_RUN: TimeDelta = TimeDelta::minutes(2);

/// A schedule may fire every second, so about this many of its runs stand for a removal delay.
const RUNS_PER_DELAY: u32 = 48;

/// The future runs of one inbox.
pub(super) struct Timetable<'a> {
    inbox: &'a Inbox,
    cron: &'a Cron,
    conditions: Conditions,
    /// Whether an urgent step makes the service start a run at once.
    runs_now: bool,
}

impl<'a> Timetable<'a> {
    pub(super) fn new(inbox: &'a Inbox, cron: &'a Cron, conditions: Conditions) -> Self {
        let due = plan::plan(inbox, conditions);
        Self {
            inbox,
            cron,
            conditions,
            runs_now: due.iter().any(|step| step.phase.is_urgent()),
        }
    }

    /// When a step that is due at this time gets a scheduled run.
    pub(super) fn scheduled_run(&self, due: DateTime<Utc>) -> Option<DateTime<Utc>> {
        if self.cron.has_just_fired(due) {
            return Some(due);
        }
        self.cron.next_after(due)
    }

    /// The freezes up to this day. Each is due for one day only, and lapses without a run on it.
    pub(super) fn freezes(&self, last_day: Day) -> Vec<(DateTime<Utc>, Step)> {
        let first = self.scheduled_run(self.conditions.now);
        let runs = successors(first, |at| self.scheduled_run(Day::containing(*at).end()));
        let mut freezes = Vec::new();
        for now in runs.take_while(|at| *at < last_day.end()) {
            let conditions = Conditions {
                now,
                ..self.conditions
            };
            let steps = plan::forecast_freezes(self.inbox, conditions);
            freezes.extend(steps.into_iter().map(|step| (now, step)));
        }
        freezes
    }

    /// When a partition is removed. It need not exist yet.
    pub(super) fn removal_of(&self, target: &Target) -> Option<DateTime<Utc>> {
        let mut existing = self.inbox.partitions.iter();
        let partition = match existing.find(|it| it.name == target.partition) {
            Some(partition) => self.once_closed(partition),
            None => Partition::new(target.partition.clone(), target.range),
        };
        self.follow_runs_until_removal(partition)
    }

    /// The first removal of a partition that is not among those that are `kept`.
    pub(super) fn next_removal(
        &self,
        kept: &[QualifiedName],
    ) -> Option<(DateTime<Utc>, QualifiedName)> {
        let (inbox, now) = (self.inbox, self.conditions.now);
        if inbox.is_pinned() || !self.conditions.clocks_agree {
            return None;
        }
        let mut candidates: Vec<(DateTime<Utc>, Partition)> = inbox
            .attached()
            .map(|partition| self.once_closed(partition))
            .filter_map(|it| Some((removal_at(&it, inbox.removal_rules(), now)?, it)))
            .collect();
        candidates.sort_by_key(|(earliest, _)| *earliest);
        let (_, first) = candidates
            .into_iter()
            .find(|(_, it)| !kept.contains(&it.name) && !is_referenced(it, inbox))?;
        let name = first.name.clone();
        Some((self.follow_runs_until_removal(first)?, name))
    }

    fn once_closed(&self, partition: &Partition) -> Partition {
        let end = partition.range.to.instant();
        let closed_at = end.map(|end| end.max(self.conditions.now));
        Partition {
            retained_from: partition.retained_from.or(closed_at),
            ..partition.clone()
        }
    }

    /// Counts the removal delay as the runs will. Each of them shortens what is left of it.
    fn follow_runs_until_removal(&self, mut partition: Partition) -> Option<DateTime<Utc>> {
        let rules = self.inbox.removal_rules();
        let expires_at = rules.expires_at(&partition)?;
        let mut run = self.conditions;
        if !self.runs_now {
            run.now = self.any_run_from(run.now);
        }
        loop {
            let due = removal_at(&partition, rules, run.now)?;
            if due <= run.now {
                return self.scheduled_run(run.now);
            }
            partition.expiry = expiry_after_run(&partition, rules, run, Duration::ZERO);
            let later = due.min(run.now + rules.delay / RUNS_PER_DELAY);
            run.now = self.any_run_from(later.max(expires_at));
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
