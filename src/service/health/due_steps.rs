//! Reports maintenance that is due but not done: missing partitions, expired partitions that cannot
//! be removed, and an outdated duplicate filter.

use chrono::TimeDelta;

use super::{Problem, ProblemKind, remedies};
use crate::service::{
    error::{Error, ErrorKind},
    format::{date, rounded, time},
    inbox::{Day, Partition, Stage},
    inspect::Inbox,
    plan::{Action, Phase, Step, Target, plan},
    postgres::{RunRecord, StepRecord, remedy_sql},
    run::Observation,
};

/// A new partition is due each midnight. A run gets this long to create it before a warning.
const TIME_FOR_NEW_DAY: TimeDelta = TimeDelta::minutes(15);

const LAST_DAY_GROWS: &str = "Inserts go on: the last day takes all later messages, and grows.";
const REMOVE_CAUSE: &str = "Remove the cause. The next run tries again.";

pub(super) struct DueSteps<'a> {
    inbox: &'a Inbox,
    observation: &'a Observation,
    last_run: Option<&'a RunRecord>,
    steps: Vec<Step>,
}

impl<'a> DueSteps<'a> {
    pub(super) fn new(
        inbox: &'a Inbox,
        observation: &'a Observation,
        last_run: Option<&'a RunRecord>,
    ) -> Self {
        Self {
            inbox,
            observation,
            last_run,
            steps: plan(inbox, observation.conditions_without_pause()),
        }
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let problems = [
            self.missing_partitions()
                .or_else(|| self.removed_today())
                .or_else(|| self.unopened_days()),
            self.failed_configuration(),
            self.blocked_removal(),
            self.old_filter(),
        ];
        problems.into_iter().flatten().collect()
    }

    /// The days that need a partition, except those detached by hand: `lost_days` reports them.
    fn missing_days(&self) -> Vec<Day> {
        let is_detached = |day: &Target| {
            self.inbox
                .lost(self.observation.now)
                .any(|lost| lost.stage != Stage::Gone && lost.name == day.partition)
        };
        let targets = self.due(Phase::Provide).filter_map(Step::target);
        let missing = targets.filter(|day| !is_detached(day));
        let mut days = Vec::from_iter(missing.filter_map(|day| day.range.day()));
        days.dedup();
        days
    }

    fn missing_partitions(&self) -> Option<Problem> {
        let now = self.observation.now;
        let days = self.missing_days();
        let first = days.iter().min()?.start();
        let today = Day::containing(now);
        let is_just_due = days == [today.plus(self.inbox.policy().ahead.into())]
            && now < today.start() + TIME_FOR_NEW_DAY;
        if is_just_due && !self.has_failed(Phase::Provide) {
            return None;
        }
        let (kind, last_open_day) = (ProblemKind::MissingPartition, self.inbox.last_open_day());
        let summary = match days.len() {
            1 => format!("no partition for {}", date(first)),
            count => format!(
                "no partition for {count} days, the first is {}",
                date(first)
            ),
        };
        let problem = if !self.inbox.accepts_messages(now) {
            Problem::failing(kind, "no partition for today").detail("Inserts fail.")
        } else if last_open_day.is_some_and(|last| last.end() <= first) {
            Problem::warning(kind, summary).detail(LAST_DAY_GROWS)
        } else if first > now {
            Problem::warning(kind, summary).detail(format!(
                "Inserts fail from then on, in {}.",
                rounded(first - now)
            ))
        } else {
            Problem::warning(kind, summary).detail("Messages of that day are not recognised.")
        };
        Some(self.with_cause(Phase::Provide, problem))
    }

    /// Warns if partitions exist but are not yet open for inserts. One such day in the future is
    /// normal, because opening a day waits for long transactions.
    fn unopened_days(&self) -> Option<Problem> {
        let Action::Open(days) = &self.due(Phase::Open).next()?.action else {
            return None;
        };
        let last = self.inbox.last_open_day()?;
        (last.plus(1) < days.last_day || last.end() <= self.observation.now).then(|| {
            let summary = format!("the days after {} are not open", date(last.start()));
            let problem =
                Problem::warning(ProblemKind::MissingPartition, summary).detail(LAST_DAY_GROWS);
            self.with_cause(Phase::Open, problem)
        })
    }

    /// Reports that inboxd itself has removed today's partition. That happens if the clocks of both
    /// host and database were far ahead for longer than the removal delay.
    fn removed_today(&self) -> Option<Problem> {
        let is_due = self.due(Phase::Provide).next().is_some();
        let mut days = self.inbox.partitions.iter();
        let is_detached = days.any(Partition::is_detached_and_unmarked);
        (!is_due && !is_detached && !self.inbox.accepts_messages(self.observation.now)).then(|| {
            Problem::failing(ProblemKind::MissingPartition, "no partition for today")
                .detail("Inserts fail. This day was removed, and is not created again.")
                .remedy(
                    "Check the clocks. If they are right, restore the day or create it by hand.",
                )
        })
    }

    fn failed_configuration(&self) -> Option<Problem> {
        let problem = Problem::warning(
            ProblemKind::Configuration,
            "the policy or privileges cannot be changed",
        );
        if self.has_failed(Phase::Configure) && self.inbox.days_without_change_trigger().is_none() {
            return Some(self.with_cause(Phase::Configure, problem));
        }
        let error = self.error_of_settings()?;
        Some(
            problem
                .detail("No day is removed until the configured settings are stored.")
                .caused_by(error)
                .remedy("Correct the configuration file or the variables, or remove the cause."),
        )
    }

    /// Why the last run could not store its settings. No plan has that step, because reading an
    /// inbox does not look at settings.
    fn error_of_settings(&self) -> Option<&'a Error> {
        self.last_run?
            .steps
            .iter()
            .filter(|record| record.step.inbox == *self.inbox.name())
            .filter(|record| record.step.action == Action::StorePolicy)
            .find_map(StepRecord::error)
    }

    fn blocked_removal(&self) -> Option<Problem> {
        let errors = self.failures(Phase::Remove);
        let remedy = match errors.first()?.kind {
            ErrorKind::Busy => "Removal goes on by itself once that transaction ends.",
            ErrorKind::UnfinishedWork => "Finish that work, or delete its rows.",
            _ => REMOVE_CAUSE,
        };
        let summary = match errors.len() {
            1 => "an expired day cannot be removed".into(),
            days => format!("{days} expired days cannot be removed"),
        };
        let problem = Problem::warning(ProblemKind::Removal, summary)
            .detail("Messages are not affected.")
            .remedy(remedy);
        // Omit PostgreSQL's hint: it suggests `drop … cascade`, which drops the user's objects.
        Some(errors.into_iter().fold(problem, |problem, error| {
            problem.caused_by(&Error {
                hint: None,
                ..error.clone()
            })
        }))
    }

    fn old_filter(&self) -> Option<Problem> {
        self.has_failed(Phase::Close).then(|| {
            let summary = "the duplicate filter is out of date";
            let problem = Problem::warning(ProblemKind::Filter, summary).detail(
                "Duplicates are still detected, but inserts are slower and open days do not \
                 expire.",
            );
            let problem = self.with_cause(Phase::Close, problem);
            let records = self.last_run.iter().flat_map(|run| &run.steps);
            let mut own = records.filter(|record| record.step.inbox == *self.inbox.name());
            match own.find_map(|record| record.retry) {
                Some(retry) if self.observation.pause.is_none() => problem.remedy(format!(
                    "Remove the cause, and run `inboxd run`. The service tries again at {}.",
                    time(retry.at)
                )),
                _ => problem,
            }
        })
    }

    /// Adds to a problem why maintenance has not fixed it (a pause or an error), and the remedy.
    pub(super) fn with_cause(&self, phase: Phase, problem: Problem) -> Problem {
        if let Some(pause) = &self.observation.pause {
            return problem
                .detail(format!("Maintenance is paused: {}", pause.reason))
                .remedy("Run `inboxd resume`.");
        }
        let run_error = self.last_run.and_then(|run| run.error.as_ref());
        let Some(error) = self.failures(phase).first().copied().or(run_error) else {
            return problem.remedy("Run `inboxd run`.");
        };
        let (parent, schema) = (&self.inbox.parent, self.inbox.object_names().prefix.schema);
        let owner = &parent.owner.name;
        let remedy = if !parent.owner.is_available {
            format!("Run inboxd as {owner}, or as a member of that role.")
        } else if !parent.owner_may_create {
            remedies::run_sql([remedy_sql::grant_create(&schema, owner)])
        } else {
            REMOVE_CAUSE.into()
        };
        problem.caused_by(error).remedy(remedy)
    }

    pub(super) fn has_failed(&self, phase: Phase) -> bool {
        !self.failures(phase).is_empty()
    }

    fn due(&self, phase: Phase) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(move |step| step.phase == phase)
    }

    /// Returns the errors of the steps that failed in the last run and still need to be done.
    fn failures(&self, phase: Phase) -> Vec<&'a Error> {
        let is_due =
            |record: &&StepRecord| self.due(phase).any(|step| step.belongs_with(&record.step));
        let records = self.last_run.into_iter().flat_map(|run| &run.steps);
        records
            .filter(is_due)
            .filter_map(StepRecord::error)
            .collect()
    }
}
