//! Reports maintenance that is due but not done: missing partitions, expired partitions that cannot
//! be removed, and an outdated duplicate filter.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Problem, ProblemKind, Status, overdue, remedies};
use crate::service::{
    error::{Error, ErrorKind},
    format::{count, date, list, rounded, time},
    inbox::{Bound, Day, GuardDefect, Inbox, Partition, PartitionBy, Stage},
    plan::{Action, Phase, Step, Target, plan},
    postgres::{
        RunRecord, StepRecord,
        catalog::{
            blockers::{END_PREPARED, blames_prepared},
            statistics::StatisticsByTable,
        },
        ddl::lock_limits,
        remedy_sql,
        store::runs::Retry,
    },
    run::{Observation, command::Command, standbys},
};

/// A new partition is due each midnight. A run gets this long to create it before a warning.
const TIME_FOR_NEW_PARTITION: TimeDelta = TimeDelta::minutes(15);

/// Indexes of up to this size stay in memory, and a run adds them to the filter within a moment.
const SMALL_INDEXES_BYTES: i64 = 8_000_000;

const LAST_PARTITION_GROWS: &str = "Inserts continue to work. Once the day of the last partition \
    that accepts inserts has ended, new messages still go into that partition, which keeps \
    growing.";
const MESSAGES_UNAFFECTED: &str = "Messages are not affected.";
const NONE_FOR_TODAY: &str = "no partition for today";
const REMOVE_CAUSE: &str = "Fix the cause of the error. The next maintenance run will try again.";
const ALLOW_LONGER_WAIT: &str = "If a transaction has been left open, end it. If the consumers' \
    transactions overlap so that one is always open, set schedule.lock_timeout to more than the \
    duration of the longest transaction. Inserts can then be blocked for that long, because they \
    queue behind inboxd's lock request.";

/// The steps that are due for one inbox, and what became of them in the last run.
pub(super) struct DueSteps<'a> {
    inbox: &'a Inbox,
    observation: &'a Observation,
    last_run: Option<&'a RunRecord>,
    inboxd: &'a Command,
    steps: Vec<Step>,
}

impl<'a> DueSteps<'a> {
    pub(super) fn new(
        inbox: &'a Inbox,
        observation: &'a Observation,
        last_run: Option<&'a RunRecord>,
        inboxd: &'a Command,
    ) -> Self {
        Self {
            inbox,
            observation,
            last_run,
            inboxd,
            steps: plan(inbox, observation.conditions_without_pause()),
        }
    }

    /// Returns at most one problem each for partitions, configuration, holds, removals and the
    /// filter. Within each of these groups, the first problem that is found hides the others.
    pub(super) fn problems(&self, statistics: &StatisticsByTable) -> Vec<Problem> {
        let problems = [
            self.used_up_problem()
                .or_else(|| self.missing_partitions_problem())
                .or_else(|| self.removed_today_problem())
                .or_else(|| self.unopened_partitions_problem()),
            self.failed_configuration_problem()
                .or_else(|| self.failed_upgrade_problem()),
            self.unsaved_holds_problem(),
            self.removal_problem()
                .or_else(|| self.blocked_clean_up_problem()),
            self.outdated_filter_problem(statistics)
                .or_else(|| self.missing_buckets_problem()),
        ];
        problems.into_iter().flatten().collect()
    }

    /// Adds to a problem why maintenance has not fixed it (a pause or an error), and the remedy.
    pub(super) fn with_cause_and_remedy(&self, phase: Phase, problem: Problem) -> Problem {
        // The reason for the pause is left out, because a problem can be read without a token.
        if self.observation.pause.is_some() {
            let remedy = match problem.severity {
                Status::Failing => self.urgent_remedy_during_pause(phase),
                Status::Warning | Status::Healthy => format!("{}.", self.inboxd.advice_to_resume()),
            };
            return problem.detail("Maintenance is paused.").remedy(remedy);
        }

        let step_error = self.errors_of_due_steps(phase).first().copied();
        let run_error = self.last_run.and_then(|run| run.error.as_ref());
        match step_error.or(run_error) {
            Some(error) if blames_prepared(error) => {
                problem.caused_by(&without_hint(error)).remedy(END_PREPARED)
            }
            Some(error) if phase == Phase::Provide && self.may_need_longer_wait(error) => {
                let remedy = format!("inboxd will try again automatically. {ALLOW_LONGER_WAIT}");
                problem.caused_by(error).remedy(remedy)
            }
            Some(error) => problem.caused_by(error).remedy(self.remedy_for_failure()),
            None if self.is_service_absent() => problem.remedy(format!(
                "Run {}. No maintenance run has finished for over a day, so also check that \
                 the service (inboxd serve) is running.",
                self.inboxd.with("run")
            )),
            None => problem.remedy(format!("Run {}.", self.inboxd.with("run"))),
        }
    }

    /// Returns the remedy for a failing problem. A pause can protect a logical replication, which
    /// any DDL may stop, or expired partitions, which a run may remove but a repair does not.
    fn urgent_remedy_during_pause(&self, phase: Phase) -> String {
        // Only a run restores the owner's privileges on the guard's sequence and filter.
        let mut defects = self.inbox.guard_defects();
        let lacks_privileges = defects.any(|defect| *defect == GuardDefect::Privileges);
        if phase == Phase::RepairGuard && !lacks_privileges {
            return format!(
                "Unless the pause protects a logical replication, or the problem is intended, run \
                 {}. The pause continues.",
                self.inboxd.with("repair").with_inbox(self.inbox.name())
            );
        }

        let [plan, resume, run] = ["plan", "resume", "run"].map(|name| self.inboxd.with(name));
        format!(
            "If the pause protects a logical replication, or the problem is intended, keep the \
             pause. Otherwise check {plan}, because a run can remove the expired partitions of \
             every inbox in this database, and put a retention hold on those that must stay, even \
             if the plan does not list them. Then run {resume} and {run}, and follow any further \
             remedy. Pause again afterwards if the reason remains."
        )
    }

    /// Whether no service can be running. One would start a run after each midnight.
    fn is_service_absent(&self) -> bool {
        let is_service = self.observation.schedule_interval.is_some();
        let is_old = |run: &RunRecord| self.observation.now - run.started_at > TimeDelta::days(1);
        !is_service && self.last_run.is_some_and(is_old)
    }

    /// Whether a step of this phase has failed in the last run, and is still due.
    pub(super) fn has_failed(&self, phase: Phase) -> bool {
        !self.errors_of_due_steps(phase).is_empty()
    }

    /// Reports that the last open partition has ended, although inserts still find a partition.
    /// During a pause, the problems below report that as a warning.
    fn used_up_problem(&self) -> Option<Problem> {
        let now = self.observation.now;
        let is_used_up = self.inbox.runway_end(now)? <= now && self.inbox.accepts_messages(now);
        if !is_used_up || self.observation.pause.is_some() {
            return None;
        }

        let phase = if self.has_failed(Phase::Provide) {
            Phase::Provide
        } else {
            Phase::Open
        };
        Some(self.with_cause_and_remedy(phase, Problem::used_up_partitions()))
    }

    /// Reports the days that need a partition. The inbox is failing only if it accepts no messages.
    fn missing_partitions_problem(&self) -> Option<Problem> {
        let now = self.observation.now;
        let days = self.missing_days();
        let first_start = days.iter().min()?.start();
        if self.has_just_become_due(&days) && !self.has_failed(Phase::Provide) {
            return None;
        }

        let kind = ProblemKind::MissingPartition;
        let summary = match days.len() {
            1 => format!("no partition for {}", date(first_start, now)),
            number => format!(
                "no partition for {} and {}",
                date(first_start, now),
                count(number - 1, "more day")
            ),
        };
        let last_open_day = self.inbox.last_open_day();
        let is_after_open_days = last_open_day.is_some_and(|last| last.end() <= first_start);
        let problem = if !self.inbox.accepts_messages(now) {
            Problem::failing(kind, NONE_FOR_TODAY).detail("Inserts fail.")
        } else if is_after_open_days {
            Problem::warning(kind, summary).detail(LAST_PARTITION_GROWS)
        } else if first_start > now {
            let detail = format!(
                "Inserts will start to fail in {}, when the first day without a partition begins.",
                rounded(first_start - now)
            );
            Problem::warning(kind, summary).detail(detail)
        } else {
            Problem::warning(kind, summary).detail(
                "While a day's partition is missing, the inbox has no record of that day's \
                 messages. If they are delivered again, they are not recognised as duplicates. An \
                 inbox that is partitioned by UUIDv7 ids rejects every insert of an id from that \
                 day.",
            )
        };
        let mut problem = self.with_cause_and_remedy(Phase::Provide, problem);
        if let Some(advice) = self.advice_on_skipped_days(first_start) {
            problem.remedy = problem.remedy.map(|remedy| format!("{advice} {remedy}"));
        }
        Some(problem)
    }

    /// After an outage that is longer than the retention period, a run creates no partitions for
    /// its first days. A UUIDv7 inbox then keeps rejecting the messages that have waited longest.
    fn advice_on_skipped_days(&self, first_created: DateTime<Utc>) -> Option<String> {
        let partitions = self.inbox.partitions.iter();
        let skipped_from = partitions
            .map(|partition| partition.range.to)
            .filter(|end| *end <= Bound::At(first_created))
            .fold(self.inbox.stored.removed_until, Ord::max)
            .instant()?;
        if self.inbox.partition_by != PartitionBy::MessageId || skipped_from >= first_created {
            return None;
        }

        let days = (self.observation.now - skipped_from).num_days() + 1;
        let raise = self.inboxd.with("policy").with_inbox(self.inbox.name());
        Some(format!(
            "First raise the retention period with {}, and in your configuration if that sets it. \
             Otherwise the ids from {} until {} will still fail.",
            raise.with(format!("--retention {days}d")),
            time(skipped_from, self.observation.now),
            time(first_created, self.observation.now)
        ))
    }

    /// The days that need a partition, except those detached by hand: `lost_partitions` reports
    /// them.
    fn missing_days(&self) -> Vec<Day> {
        let mut days: Vec<Day> = self
            .due_steps(Phase::Provide)
            .filter_map(Step::target)
            .filter(|target| !self.is_detached_by_hand(target))
            .filter_map(|target| target.range.day())
            .collect();
        days.dedup();
        days
    }

    fn is_detached_by_hand(&self, target: &Target) -> bool {
        self.inbox
            .lost(self.observation.now)
            .any(|lost| lost.stage != Stage::Gone && lost.name == target.partition)
    }

    /// Whether the only missing day became due at midnight, so that no run has had time for it yet.
    fn has_just_become_due(&self, missing_days: &[Day]) -> bool {
        let now = self.observation.now;
        let today = Day::containing(now);
        let newest_day = today.plus(self.inbox.policy().ahead.into());
        missing_days == [newest_day] && now < today.start() + TIME_FOR_NEW_PARTITION
    }

    /// Warns if partitions exist but are not yet open for inserts. One such future partition is
    /// normal, because opening it waits for long transactions.
    fn unopened_partitions_problem(&self) -> Option<Problem> {
        let Action::Open(planned) = &self.due_steps(Phase::Open).next()?.action else {
            return None;
        };
        let last_open = self.inbox.last_open_day()?;
        let is_one_day_behind = planned.last_day <= last_open.plus(1);
        if is_one_day_behind && self.observation.now < last_open.end() {
            return None;
        }

        let summary = format!(
            "the partitions after {} do not accept inserts yet",
            date(last_open.start(), self.observation.now)
        );
        let problem =
            Problem::warning(ProblemKind::MissingPartition, summary).detail(LAST_PARTITION_GROWS);
        Some(self.with_cause_and_remedy(Phase::Open, problem))
    }

    /// Reports that inboxd itself has removed today's partition. That happens if the clocks of both
    /// host and database were far ahead for longer than the removal delay.
    fn removed_today_problem(&self) -> Option<Problem> {
        let will_be_provided = self.due_steps(Phase::Provide).next().is_some();
        // `lost_partitions` reports a partition that somebody has detached.
        let is_detached = self
            .inbox
            .partitions
            .iter()
            .any(Partition::is_detached_and_unmarked);
        if will_be_provided || is_detached || self.inbox.accepts_messages(self.observation.now) {
            return None;
        }

        let problem = Problem::failing(ProblemKind::MissingPartition, NONE_FOR_TODAY)
            .detail(
                "Inserts fail. inboxd has already removed today's partition as expired, and will \
                 not create it again. This can happen if the clocks were set far ahead for a time.",
            )
            .remedy(
                "Check the clocks of the database server and the inboxd host. If they are correct, \
                 restore the partition or create it manually.",
            );
        Some(problem)
    }

    /// Warns if the last run could not store the policy or set the privileges.
    fn failed_configuration_problem(&self) -> Option<Problem> {
        let summary = "the policy or privileges cannot be changed";
        let problem = Problem::warning(ProblemKind::Configuration, summary);

        // A missing change trigger belongs to the same phase, and is reported as a defect.
        let is_reported_as_defect = self.inbox.partitions_without_change_trigger().is_some();
        if self.has_failed(Phase::Configure) && !is_reported_as_defect {
            return Some(self.with_cause_and_remedy(Phase::Configure, problem));
        }

        let error = self.error_of_settings()?;
        let problem = problem
            .detail("The configured settings are not stored in the database.")
            .caused_by(error)
            .remedy(
                "Correct the configuration file or the environment variables, or fix the cause of \
                 the error.",
            );
        Some(problem)
    }

    /// Warns if the last run could not replace the functions of an older revision.
    fn failed_upgrade_problem(&self) -> Option<Problem> {
        if !self.has_failed(Phase::Upgrade) {
            return None;
        }
        let summary = "the inbox's functions cannot be upgraded";
        let problem = Problem::warning(ProblemKind::Configuration, summary)
            .detail("The functions of the earlier version of inboxd stay in use.");
        Some(self.with_cause_and_remedy(Phase::Upgrade, problem))
    }

    /// Returns why the last run could not store its settings. The planner never sees settings, so
    /// that step is not among the due ones.
    fn error_of_settings(&self) -> Option<&'a Error> {
        self.steps_of_last_run()
            .iter()
            .filter(|record| record.step.inbox == *self.inbox.name())
            .filter(|record| record.step.action == Action::StorePolicy)
            .find_map(StepRecord::error)
    }

    /// Warns about held partitions that can lose rows, because those are not being saved.
    fn unsaved_holds_problem(&self) -> Option<Problem> {
        let held = self.inbox.partitions_that_must_save();
        let unsaved: Vec<_> = held.filter(|partition| !partition.is_saving()).collect();
        let day = unsaved.first()?.holds().into_keys().next()?;
        let tables: Vec<_> = unsaved.iter().map(|partition| &partition.name).collect();

        let summary = "the rows that leave a held partition are not being saved";
        let problem = Problem::warning(ProblemKind::ChangeTrigger, summary).detail(format!(
            "The trigger or the table for them is missing for {}. If a held message is delivered again, \
             its row moves to today's partition, and expires with that one.",
            list(&tables)
        ));
        let problem = self.with_cause_and_remedy(Phase::Adjust, problem);
        let errors = self.errors_of_due_steps(Phase::Adjust);
        let may_be_busy = errors.iter().all(|error| error.kind == ErrorKind::Busy);
        if !may_be_busy || self.observation.pause.is_some() {
            return Some(problem);
        }
        let advice = self.inboxd.advice_to_hold(self.inbox.name(), day);
        Some(problem.remedy(format!("{advice}.")))
    }

    /// The wait for a standby explains a failed removal, but must not hide one that stays stuck.
    fn removal_problem(&self) -> Option<Problem> {
        match self.blocked_removal_problem() {
            Some(blocked) if blocked.is_stuck_removal() => Some(blocked),
            blocked => self.postponed_removals_problem().or(blocked),
        }
    }

    /// Warns if removals have waited for a standby for long.
    fn postponed_removals_problem(&self) -> Option<Problem> {
        let since = standbys::long_postponed_since(self.observation, self.inbox)?;
        if !self.steps.iter().any(|step| step.phase.removes()) {
            return None;
        }

        let detail = format!(
            "Removing a partition takes an exclusive lock, which can cancel queries on a standby. \
             Since {}, every maintenance run has found an old snapshot on a standby, which \
             suggests that a query is running there. Each run has therefore postponed its \
             removals. Messages are not affected. From {} onwards, inboxd will no longer wait, and \
             its removals can then cancel queries on the standby.",
            time(since, self.observation.now),
            time(
                since + self.observation.max_postponement,
                self.observation.now
            ),
        );
        let remedy = "End the long-running query or dump on the standby, or the long-running \
                      transaction on the primary. Alternatively, set schedule.cron to a time at \
                      which the standby is idle. If the standby is never idle, set \
                      schedule.max_postponement to 0s.";
        let summary = "removals are waiting for a standby";
        let problem = Problem::warning(ProblemKind::Removal, summary)
            .detail(detail)
            .remedy(remedy);
        Some(problem)
    }

    /// Warns if an old filter or a released hold's trigger cannot be dropped. A lock, such as that
    /// of a dump, causes no warning, because it ends by itself.
    fn blocked_clean_up_problem(&self) -> Option<Problem> {
        let errors = self.errors_of_due_steps(Phase::RemoveFilter);
        let error = errors
            .into_iter()
            .find(|error| error.kind != ErrorKind::Busy)?;

        let is_filter = |step: &Step| matches!(step.action, Action::RemoveFilter { .. });
        let summary = if self.due_steps(Phase::RemoveFilter).any(is_filter) {
            "an old duplicate filter cannot be removed"
        } else {
            "the trigger of a released retention hold cannot be removed"
        };
        let problem = Problem::warning(ProblemKind::Removal, summary)
            .detail(MESSAGES_UNAFFECTED)
            .caused_by(&without_hint(error))
            .remedy(REMOVE_CAUSE);
        Some(problem)
    }

    /// Warns if the last run could not remove expired partitions. The first error decides the
    /// remedy, and those of `keep_while` come last.
    fn blocked_removal_problem(&self) -> Option<Problem> {
        let mut errors = self.errors_of_due_steps(Phase::Remove);
        errors.sort_by_key(|error| error.kind == ErrorKind::UnfinishedWork);
        let remedy = self.remedy_for_removal(errors.first()?);
        let summary = match errors.len() {
            1 => "an expired partition cannot be removed".into(),
            count => format!("{count} expired partitions cannot be removed"),
        };

        let mut problem = Problem::warning(ProblemKind::Removal, summary)
            .detail(MESSAGES_UNAFFECTED)
            .remedy(remedy);
        for error in errors {
            problem = problem.caused_by(&without_hint(error));
        }
        let due = self.inbox.partitions.iter().filter(|partition| {
            self.due_steps(Phase::Remove)
                .any(|step| *step.table() == partition.name)
        });
        Some(overdue::fail_if_long_stuck(
            problem,
            due,
            self.inbox,
            self.observation,
        ))
    }

    fn remedy_for_removal(&self, error: &Error) -> String {
        if blames_prepared(error) {
            return END_PREPARED.into();
        }
        let cure = match error.kind {
            _ if self.may_need_longer_wait(error) => ALLOW_LONGER_WAIT,
            ErrorKind::Busy => {
                "Let the blocking transaction end. If it has been left open, commit it or roll it \
                 back."
            }
            ErrorKind::UnfinishedWork => &self.cure_for_unfinished_work(),
            _ => &self.cure_for_other_error(error),
        };
        let run = self.inboxd.with("run");
        let mut remedy = format!("{cure} To try again before the next scheduled run, use {run}.");
        if error.kind == ErrorKind::Busy {
            remedy += " If the scheduled runs always meet a backup, change schedule.cron or your \
                cron job to another time.";
        }
        remedy
    }

    /// Applies if `keep_while` is the only obstacle, and so keeps each partition that has an error.
    fn cure_for_unfinished_work(&self) -> String {
        let cure = "Finish the work for the rows that match the keep_while condition, or delete \
                    those rows.";
        let first_kept = self.failures_of_due_steps(Phase::Remove).next();
        let (Some(record), Some(condition)) = (first_kept, &self.inbox.policy().keep_while) else {
            return cure.into();
        };
        let partition = record.step.table();
        let query = remedy_sql::select_kept_rows(partition, condition);
        format!("{cure} To find them in {partition}, run `{query}`.")
    }

    /// A removal evaluates `keep_while`, which can raise almost any error.
    fn cure_for_other_error(&self, error: &Error) -> String {
        let has_other_cause = error.has_dependent_objects() || error.is_disk_full();
        let set = self.inboxd.with("policy --keep-while CONDITION");
        match &self.inbox.policy().keep_while {
            Some(condition) if !has_other_cause => format!(
                "Find the cause of the error. If it is the keep_while condition ({condition}), set \
                 the condition again. An empty value removes it, and a run can then drop rows \
                 whose work is unfinished. Set it with {}, and in your configuration if that sets \
                 it.",
                set.with_inbox(self.inbox.name())
            ),
            Some(_) | None => "Fix the cause of the error.".into(),
        }
    }

    /// Warns if the last run could not build the filter, or if the filter is far behind.
    fn outdated_filter_problem(&self, statistics: &StatisticsByTable) -> Option<Problem> {
        // No build is due while the guard is damaged or an undo is unfinished. Both are reported.
        self.due_steps(Phase::Close).next()?;
        let has_failed = self.has_failed(Phase::Close);
        if !has_failed && (!self.is_filter_far_behind(statistics) || self.reports_missed_runs()) {
            return None;
        }

        let summary = "the duplicate filter is out of date";
        let problem = Problem::warning(ProblemKind::Filter, summary).detail(format!(
            "The duplicate filter saves most inserts from searching older partitions. While it is \
             out of date, duplicates are still detected, but inserts are slower, because each one \
             searches {}.",
            count(self.inbox.searched_partitions(), "partition")
        ));
        let problem = self.with_cause_and_remedy(Phase::Close, problem);
        Some(self.explain_outdated_filter(problem))
    }

    /// Whether the filter lacks at least two past partitions with rows, and they are not small. In
    /// an ordinary night, it lacks only yesterday's.
    fn is_filter_far_behind(&self, statistics: &StatisticsByTable) -> bool {
        let filter = self.inbox.filter();
        let index_sizes: Vec<i64> = self
            .inbox
            .attached()
            .filter(|partition| partition.range.ends_by(self.observation.now))
            .filter(|partition| !filter.is_some_and(|filter| filter.covers_all_of(partition.range)))
            .filter_map(|partition| statistics.get(&partition.oid)?.index_bytes)
            .filter(|bytes| *bytes > 0)
            .collect();
        index_sizes.len() >= 2 && index_sizes.iter().sum::<i64>() > SMALL_INDEXES_BYTES
    }

    /// Whether the warning about missing partitions already says that no runs take place.
    fn reports_missed_runs(&self) -> bool {
        self.observation.pause.is_none()
            && !self.has_failed(Phase::Provide)
            && self.missing_partitions_problem().is_some()
    }

    /// Says what will complete the filter, where the general remedy for a due step falls short.
    fn explain_outdated_filter(&self, problem: Problem) -> Problem {
        let run = self.inboxd.with("run");
        let guard = self.inbox.guard.as_ref();
        let is_requested = guard.is_some_and(|guard| guard.is_filter_requested);
        if self.observation.pause.is_some() && !is_requested {
            return problem.remedy(format!(
                "{}. If DDL statements are acceptable during the pause, and it protects no \
                 logical replication, you can run {} now instead.",
                self.inboxd.advice_to_resume(),
                self.inboxd.with("repair").with_inbox(self.inbox.name())
            ));
        }

        if let Some(error) = self.errors_of_due_steps(Phase::Close).first() {
            let problem = problem.detail(self.effect_on_expiry(error));
            let Some(retry) = self.first_retry().filter(|_| !blames_prepared(error)) else {
                return problem;
            };
            return problem.remedy(format!(
                "Fix the cause of the error, and then run {run}. Otherwise the inboxd service \
                 will try again at {}.",
                time(retry.at, self.observation.now)
            ));
        }

        problem
            .detail(
                "A build of the filter has not finished yet. Several partitions have to be added \
                 after a repair, a restore, pg_upgrade or a break in maintenance.",
            )
            .remedy(format!(
                "This warning ends when a maintenance run has completed the filter. If no run is \
                 in progress, run {run}. If the disk is saturated, slowing the consumers down \
                 shortens the build."
            ))
    }

    /// A partition's retention period starts when it is closed, which precedes the filter's build.
    fn effect_on_expiry(&self, error_of_closing: &Error) -> &'static str {
        let is_left_open = |partition: &Partition| {
            partition.range.ends_by(self.observation.now) && partition.retained_from.is_none()
        };
        if !self.inbox.attached().any(is_left_open) {
            "Partitions still expire."
        } else if error_of_closing.kind == ErrorKind::Busy {
            "The partitions that are still open for inserts cannot expire until the transaction \
             ends, so the inbox keeps growing."
        } else {
            "The partitions that are still open for inserts cannot expire until the error is \
             fixed, so the inbox keeps growing."
        }
    }

    /// Warns if many buckets of the filter have overflowed. Only a rebuild brings them back.
    fn missing_buckets_problem(&self) -> Option<Problem> {
        let filter = self.inbox.filter()?;
        if !filter.misses_many_buckets() {
            return None;
        }

        let detail = format!(
            "The duplicate filter saves most inserts from searching older partitions, but {} of \
             its {} hash buckets have overflowed and cannot be used. Duplicates are still \
             detected. However, an insert whose message key falls into one of those buckets \
             searches all partitions, which is slower.",
            filter.missing_buckets, filter.buckets
        );
        let repair = self.inboxd.with("repair").with_inbox(self.inbox.name());
        let problem = Problem::warning(ProblemKind::Filter, "the duplicate filter is overfull")
            .detail(detail)
            .remedy(format!(
                "Run {repair} to rebuild the filter, but not during a pause that protects a \
                 logical replication."
            ));
        Some(problem)
    }

    /// Whether a change of the partitions has failed because of the short wait for a lock.
    fn may_need_longer_wait(&self, error: &Error) -> bool {
        error.kind == ErrorKind::Busy && lock_limits::blocking_locks(&self.inbox.parent) > 0
    }

    /// The privileges of the owner and of inboxd's role decide the remedy, not the step's error.
    fn remedy_for_failure(&self) -> String {
        let parent = &self.inbox.parent;
        let owner = &parent.owner.name;
        if !parent.owner.is_available {
            format!(
                "Make inboxd connect as the inbox's owner, {owner}, or as a member of that role."
            )
        } else if !parent.owner_may_create {
            let schema = self.inbox.object_names().prefix.schema;
            remedies::sql_remedy([remedy_sql::grant_create(&schema, owner)])
        } else {
            REMOVE_CAUSE.into()
        }
    }

    fn due_steps(&self, phase: Phase) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(move |step| step.phase == phase)
    }

    /// Returns the errors of the steps that failed in the last run and still need to be done.
    fn errors_of_due_steps(&self, phase: Phase) -> Vec<&'a Error> {
        self.failures_of_due_steps(phase)
            .filter_map(StepRecord::error)
            .collect()
    }

    fn failures_of_due_steps(&self, phase: Phase) -> impl Iterator<Item = &'a StepRecord> {
        self.steps_of_last_run().iter().filter(move |record| {
            let mut due = self.due_steps(phase);
            record.error().is_some() && due.any(|step| step.belongs_with(&record.step))
        })
    }

    /// Returns the retry of this inbox's first step in backoff, whatever its phase. Another step
    /// may be retried earlier.
    fn first_retry(&self) -> Option<Retry> {
        self.steps_of_last_run()
            .iter()
            .filter(|record| record.step.inbox == *self.inbox.name())
            .find_map(|record| record.retry)
    }

    fn steps_of_last_run(&self) -> &'a [StepRecord] {
        match self.last_run {
            Some(run) => &run.steps,
            None => &[],
        }
    }
}

/// Omits the hint, because the problem has a remedy. PostgreSQL's hint can suggest
/// `drop … cascade`, which drops the user's objects.
fn without_hint(error: &Error) -> Error {
    Error {
        hint: None,
        ..error.clone()
    }
}
