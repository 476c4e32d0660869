//! What can be wrong with one inbox: a function for each problem.

use std::collections::HashSet;

use chrono::TimeDelta;
use uuid::Uuid;

use super::{Evidence, Problem, Status};
use crate::{
    format::{date, rounded},
    inbox::{InboxState, Maintenance, Parent, Partition, PartitionBy, Policy, Range},
    maintenance::{Outcome, StepReport},
    plan::{Action, Step},
    postgres::{self, DbError, ErrorKind, Script},
};

/// If a person does the maintenance once a month, nobody is warned in between.
const BETWEEN_RUNS_BY_HAND: TimeDelta = TimeDelta::days(31);

struct Inbox<'a> {
    evidence: &'a Evidence<'a>,
    state: &'a InboxState,
    policy: &'a Policy,
    parent: &'a Parent,
}

/// Everything that is wrong with an inbox. `probe` is the error of a test insert.
pub(crate) fn problems<'a>(
    evidence: &'a Evidence<'a>,
    state: &'a InboxState,
    policy: &'a Policy,
    probe: Option<&DbError>,
) -> Vec<Problem> {
    let Some(parent) = &state.parent else {
        return vec![missing_table(state)];
    };
    let inbox = Inbox {
        evidence,
        state,
        policy,
        parent,
    };
    if let Some(problem) = inbox
        .unfinished_adoption()
        .or_else(|| inbox.other_partition_key())
    {
        return vec![problem];
    }
    [
        inbox.missing_partitions(),
        inbox.closed_day().or_else(|| {
            probe
                .filter(|_| inbox.accepts_now())
                .and_then(failed_insert)
        }),
        inbox.blocked_removal().or_else(|| inbox.reported_removal()),
        inbox.missing_filter(),
        inbox.missing_key(),
        inbox.missing_guard(),
        inbox.foreign_indexes(),
        inbox.foreign_triggers(),
        inbox.hidden_rows(),
        inbox.default_partition(),
        inbox.lost_partitions(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

fn failing(
    kind: &'static str,
    title: impl Into<String>,
    detail: impl Into<String>,
    remedy: impl Into<String>,
) -> Problem {
    Problem::new(
        kind,
        Status::Failing,
        title.into(),
        detail.into(),
        Some(remedy.into()),
    )
}

fn missing_table(state: &InboxState) -> Problem {
    let remedy = if state.partitions.is_empty() {
        "Run `inboxd init`."
    } else {
        "If the table was renamed, give it its old name again, or change `table` in the configuration."
    };
    failing(
        "missing_table",
        "the table does not exist",
        "Inserts fail.",
        remedy,
    )
}

fn failed_insert(error: &DbError) -> Option<Problem> {
    let (title, remedy) = match error.kind() {
        // The test row breaks a rule that the user added. Real messages follow it.
        ErrorKind::Constraint => return None,
        ErrorKind::Busy => (
            "inserts wait for a lock",
            Some("They go on once the lock is released.".into()),
        ),
        _ => ("inserts fail", None),
    };
    Some(Problem::new(
        "insert",
        Status::Failing,
        title.into(),
        error.reason(),
        remedy,
    ))
}

impl<'a> Inbox<'a> {
    fn unfinished_adoption(&self) -> Option<Problem> {
        let deadline = self.parent.adoption_deadline?;
        let time_left = deadline - self.evidence.observed.now;
        let severity = if time_left < TimeDelta::hours(12) {
            Status::Failing
        } else {
            Status::Warning
        };
        let remedy = "Complete it with `inboxd adopt`, or undo it with `inboxd adopt --abandon`.";
        Some(Problem::new(
            "adoption",
            severity,
            format!(
                "inserts fail from {} on, because an adoption was interrupted",
                date(deadline)
            ),
            format!("That is in {}.", rounded(time_left)),
            Some(remedy.into()),
        ))
    }

    fn other_partition_key(&self) -> Option<Problem> {
        let column = self.policy.partition_by.column();
        let found = self.parent.partition_key.as_deref();
        (found != Some(&format!("RANGE ({column})"))).then(|| {
            failing(
                "partition_key",
                format!("the table is not partitioned by {column}"),
                format!(
                    "It is partitioned by {}. inboxd leaves it alone.",
                    found.unwrap_or("nothing")
                ),
                "Configure another table, or turn this one into an inbox with `inboxd adopt`.",
            )
        })
    }

    /// Whether a row of this moment has a partition.
    fn accepts_now(&self) -> bool {
        let has_default = self
            .state
            .attached()
            .any(|partition| partition.range.is_none());
        has_default
            || self
                .state
                .covered_until(self.evidence.observed.now)
                .is_some()
    }

    /// The partitions that a run would create or attach.
    fn missing_partitions(&self) -> Option<Problem> {
        let now = self.evidence.observed.now;
        let creation = [Action::Create, Action::Attach];
        let ranges: Vec<Range> = self.due(&creation).map(|step| step.range).collect();
        let first = ranges.iter().map(|range| range.from.unwrap_or(now)).min()?;
        let accepts = self.accepts_now();
        let title = match ranges.len() {
            _ if !accepts => "no partition for today".to_owned(),
            1 => format!("no partition for {}", date(first)),
            count => format!(
                "no partition for {} days, the first is {}",
                count,
                date(first)
            ),
        };
        let consequence = if !accepts {
            "Inserts fail.".to_owned()
        } else if first > now {
            format!("Inserts fail from then on, in {}.", rounded(first - now))
        } else {
            "Messages of that day cannot be inserted.".into()
        };
        let error = self
            .failures(&creation)
            .first()
            .copied()
            .or(self.evidence.last_error);
        let (detail, remedy) = match (self.evidence.paused, error) {
            (Some(pause), _) => (
                format!("{consequence} Maintenance is paused: {}", pause.reason),
                Some("Run `inboxd resume`.".into()),
            ),
            (None, Some(error)) => (
                format!(
                    "{consequence} `inboxd serve` tries again every minute.\n{}",
                    error.reason()
                ),
                self.parent
                    .missing_grant
                    .as_ref()
                    .map(|grant| format!("Run `{grant}`.")),
            ),
            (None, None) => (consequence, Some("Run `inboxd run`.".into())),
        };
        let severity = if accepts {
            Status::Warning
        } else {
            Status::Failing
        };
        Some(self.with_sql(
            &creation,
            Problem::new("missing_partition", severity, title, detail, remedy),
        ))
    }

    /// A day that a run would open again.
    fn closed_day(&self) -> Option<Problem> {
        let step = self.due(&[Action::Reopen]).next()?;
        let reason = self
            .failures(&[Action::Reopen])
            .first()
            .map(|error| error.reason());
        let consequence = "Inserts can fail, and messages can be processed twice.";
        let detail = format!("{consequence}\n{}", reason.unwrap_or_default());
        Some(failing(
            "closed_day",
            &*step.reason,
            detail.trim_end(),
            "Run `inboxd run`.",
        ))
    }

    fn blocked_removal(&self) -> Option<Problem> {
        let blocked = self.failures(&[
            Action::Finalize,
            Action::Detach,
            Action::Drop,
            Action::Release,
        ]);
        // The server's hint for a table that others depend on is `drop … cascade`.
        let without_hint = |error: &&DbError| {
            DbError {
                hint: None,
                ..(*error).clone()
            }
            .reason()
        };
        let mut reasons: Vec<String> = blocked.iter().map(without_hint).collect();
        reasons.dedup();
        let remedy = match blocked.first()?.kind() {
            ErrorKind::Busy => "Removal goes on by itself once that session ends.",
            _ => "Remove the cause. The next run tries again.",
        };
        let title = match blocked.len() {
            1 => "an expired day cannot be removed".into(),
            count => format!("{count} expired days cannot be removed"),
        };
        let detail = format!("Messages are not affected.\n{}", reasons.join("\n"));
        Some(Problem::new(
            "removal",
            Status::Warning,
            title,
            detail,
            Some(remedy.into()),
        ))
    }

    /// Days that a person is to remove.
    fn reported_removal(&self) -> Option<Problem> {
        let removal = [
            Action::Finalize,
            Action::Detach,
            Action::Drop,
            Action::Release,
        ];
        let old = self.evidence.observed.now - self.policy.retention - BETWEEN_RUNS_BY_HAND;
        let is_old = |step: &Step| step.range.to.is_some_and(|end| end < old);
        let is_overdue = self
            .due(&removal)
            .any(|step| step.action == Action::Finalize || is_old(step));
        if !is_overdue || self.policy.maintenance == Maintenance::Apply {
            return None;
        }
        let days: HashSet<&str> = self
            .due(&removal)
            .map(|step| step.partition.as_str())
            .collect();
        let title = match days.len() {
            1 => "an expired day can be removed".into(),
            count => format!("{count} expired days can be removed"),
        };
        let problem = Problem::new(
            "removal",
            Status::Warning,
            title,
            "They only take space.".into(),
            None,
        );
        Some(self.with_sql(&removal, problem))
    }

    /// Adds the statements of what is due, if a person applies them.
    fn with_sql(&self, actions: &[Action], mut problem: Problem) -> Problem {
        let scripts = self
            .due(actions)
            .map(|step| postgres::script_by_hand(step, self.state, self.policy));
        let scripts: Vec<Script> = scripts
            .filter(|script| !script.statements.is_empty())
            .collect();
        if self.policy.maintenance == Maintenance::Report && !scripts.is_empty() {
            problem.remedy =
                Some("Run this SQL with `psql -v ON_ERROR_STOP=1`, or run `inboxd run`.".into());
            problem.sql = Some(scripts.iter().map(Script::to_string).collect());
        }
        problem
    }

    fn missing_filter(&self) -> Option<Problem> {
        let old = self.evidence.observed.now - BETWEEN_RUNS_BY_HAND;
        let is_overdue = self.policy.maintenance == Maintenance::Report
            && self.due(&[Action::Filter]).next().is_some()
            && self
                .state
                .guard
                .first_unfiltered
                .is_none_or(|first| first < old);
        let (reason, remedy) = match self.failures(&[Action::Filter]).first() {
            Some(error) => (error.reason(), None),
            None if is_overdue => (String::new(), Some("Run `inboxd run`.".into())),
            None => return None,
        };
        let title = "the duplicate filter is out of date".into();
        let detail = format!(
            "Duplicates are still detected, but inserts are slower, because they search every past partition.\n{reason}"
        );
        Some(Problem::new(
            "filter",
            Status::Warning,
            title,
            detail.trim_end().into(),
            remedy,
        ))
    }

    fn missing_key(&self) -> Option<Problem> {
        // Without the key each duplicate becomes another row with the max UUID, which no message has.
        let restore = |partition: &Partition| {
            let table = &partition.table;
            format!(
                "`begin; lock table {table}; delete from {table} where message_id = '{}'; \
                 alter table {table} add primary key (message_id); commit`",
                Uuid::max()
            )
        };
        let without_key = self
            .open_partitions()
            .filter(|partition| partition.defects.no_key);
        let statements: Vec<String> = without_key.map(restore).collect();
        (!statements.is_empty()).then(|| {
            failing(
                "missing_key",
                "a partition has no unique key on message_id",
                "Messages can be processed twice.",
                format!("Run {}.", statements.join(" and ")),
            )
        })
    }

    fn missing_guard(&self) -> Option<Problem> {
        let needs_guard = self.policy.partition_by == PartitionBy::ProcessedAt;
        let guarded = self.parent.guarded
            && self
                .open_partitions()
                .all(|partition| !partition.defects.no_guard);
        (needs_guard && !guarded).then(|| {
            failing(
                "missing_guard",
                "the guard is missing or disabled",
                "Messages that are delivered again on another day are processed twice.",
                "Run `inboxd init`.",
            )
        })
    }

    fn foreign_indexes(&self) -> Option<Problem> {
        let indexes: Vec<&str> = self
            .open_partitions()
            .flat_map(|partition| &partition.defects.foreign_unique_indexes)
            .map(String::as_str)
            .collect();
        let names = match indexes.as_slice() {
            [] => return None,
            [index] => (*index).to_owned(),
            [first, others @ ..] => format!("{first} and {} more", others.len()),
        };
        Some(failing(
            "foreign_index",
            "a further unique index drops new messages",
            format!(
                "`on conflict do nothing` skips a new message if a row has the same values in {names}."
            ),
            format!("Replace {names} with an index that is not unique."),
        ))
    }

    fn foreign_triggers(&self) -> Option<Problem> {
        let names = self.parent.foreign_triggers.join(", ");
        (!names.is_empty()).then(|| {
            failing(
                "foreign_trigger",
                "a trigger before inserts can drop new messages",
                format!("A message that {names} drops counts as processed."),
                format!("Make {names} an `after insert` trigger."),
            )
        })
    }

    fn hidden_rows(&self) -> Option<Problem> {
        self.parent.hides_rows.then(|| {
            failing(
                "row_security",
                "forced row-level security hides messages from the guard",
                "Messages that are delivered again on another day can be processed twice.",
                format!(
                    "Run `alter table {} no force row level security`.",
                    self.state.table
                ),
            )
        })
    }

    fn default_partition(&self) -> Option<Problem> {
        let default = self
            .state
            .attached()
            .find(|partition| partition.range.is_none())?;
        Some(Problem::new(
            "default_partition",
            Status::Warning,
            "a default partition keeps expired days from being removed".into(),
            "PostgreSQL cannot detach partitions concurrently while it exists.".into(),
            Some(format!(
                "Move its rows elsewhere, and detach {}.",
                default.table
            )),
        ))
    }

    fn lost_partitions(&self) -> Option<Problem> {
        let lost: Vec<&Partition> = self
            .state
            .partitions
            .iter()
            .filter(|partition| partition.lost)
            .collect();
        let day = lost.first()?.day()?;
        let days = match lost.len() {
            1 => date(day.start()),
            count => format!("{} and {} more days", date(day.start()), count - 1),
        };
        Some(failing(
            "lost_partition",
            format!("the messages of {days} are gone"),
            format!(
                "{} was dropped, but not by inboxd. Its messages are processed again if they are redelivered.",
                lost[0].table
            ),
            format!(
                "Restore it from a backup, or accept the loss with `inboxd acknowledge {day} --inbox {}`.",
                self.state.table
            ),
        ))
    }

    /// The partitions that still take rows.
    fn open_partitions(&self) -> impl Iterator<Item = &'a Partition> {
        let now = self.evidence.observed.now;
        self.state
            .attached()
            .filter(move |partition| partition.range.is_none_or(|range| !range.ends_by(now)))
    }

    /// The steps of these kinds that a run would take now.
    fn due(&self, actions: &[Action]) -> impl Iterator<Item = &'a Step> {
        self.evidence
            .due
            .iter()
            .filter(|step| step.inbox == self.state.table && actions.contains(&step.action))
    }

    /// The errors of the last run's steps, as far as something is still due with the same partition.
    fn failures(&self, actions: &[Action]) -> Vec<&'a DbError> {
        let is_due = |failed: &Step| {
            self.due(actions)
                .any(|step| step.partition == failed.partition)
        };
        let error = |report: &'a StepReport| match &report.outcome {
            Outcome::Failed(error)
                if report.step.inbox == self.state.table && is_due(&report.step) =>
            {
                Some(error)
            }
            _ => None,
        };
        self.evidence.last_steps.iter().filter_map(error).collect()
    }
}
