//! Warns about partitions that still exist long after they should have been removed, whatever the
//! cause. This is a net under the specific warnings, so it stays quiet if one explains the delay.
//! Whichever warning reports a removal becomes failing once that has been stuck for a week.

use chrono::{DateTime, Utc};

use super::{Problem, ProblemKind, Status};
use crate::service::{
    format,
    inbox::{Day, Inbox, Partition},
    plan::{long_stuck_since, overdue_at, removal_at},
    run::{Observation, command::Command},
};

/// Returns the warning for one inbox. `known` has all other problems of the database.
pub(super) fn problem(
    inbox: &Inbox,
    observation: &Observation,
    known: &[Problem],
    inboxd: &Command,
) -> Option<Problem> {
    let (rules, conditions) = (inbox.removal_rules(), observation.conditions());
    let known: Vec<&Problem> = known
        .iter()
        .filter(|problem| problem.inboxes.is_empty() || problem.inboxes.contains(inbox.name()))
        .collect();
    let is_unreported = |partition: &&Partition| {
        // The problem with the obstacle is missing if the last run has not come to this removal.
        if long_stuck_since(partition, inbox, conditions).is_some() {
            return !known.iter().any(|problem| problem.is_stuck_removal());
        }
        overdue_at(partition, rules, conditions).is_some_and(|at| at < conditions.now)
            && !known
                .iter()
                .any(|problem| explains(problem.kind, partition))
    };
    let overdue: Vec<&Partition> = inbox.partitions.iter().filter(is_unreported).collect();

    let oldest = overdue.first()?;
    let due_at = rules.expires_at(&oldest.as_if_closed())? + rules.delay;
    let summary = match overdue.len() {
        1 => "a partition is overdue for removal".into(),
        number => format!("{number} partitions are overdue for removal"),
    };
    let (cause, remedy) = cause_and_remedy(oldest, inbox, conditions.now, inboxd);
    let problem = Problem::warning(ProblemKind::OverduePartition, summary)
        .detail(format!(
            "The partition {} was due for removal on {}. {cause} Messages are not affected, but \
             the inbox keeps growing.",
            oldest.name,
            format::date(due_at, conditions.now)
        ))
        .remedy(remedy);
    Some(fail_if_long_stuck(problem, overdue, inbox, observation))
}

/// Raises a warning about these partitions to failing, if the removal of one of them has been stuck
/// for a week. Inserts still work, so their tests continue.
pub(super) fn fail_if_long_stuck<'a>(
    mut warning: Problem,
    partitions: impl IntoIterator<Item = &'a Partition>,
    inbox: &Inbox,
    observation: &Observation,
) -> Problem {
    let first_stuck = partitions.into_iter().find_map(|partition| {
        long_stuck_since(partition, inbox, observation.conditions()).zip(Some(&partition.name))
    });
    let Some((since, name)) = first_stuck else {
        return warning;
    };
    warning.severity = Status::Failing;
    warning.detail(format!(
        "The removal of {name} has been stuck since {}, so the disk will eventually fill.",
        format::time(since, observation.now)
    ))
}

/// Warns about partitions that will not be overdue for a long time, because a wrong clock has
/// dated the start of their retention. Clocks that still disagree have a warning of their own.
pub(super) fn future_closing_problem(
    inbox: &Inbox,
    observation: &Observation,
    inboxd: &Command,
) -> Option<Problem> {
    if !observation.conditions().clocks_agree {
        return None;
    }
    let oldest = inbox.closed_in_future(observation.now).next()?;
    let summary = "a partition's retention period starts in the future";
    let problem = Problem::warning(ProblemKind::Clock, summary)
        .detail(format!(
            "The partition {} is recorded as closed to inserts on {}, and its retention period \
             counts from that date. Either a clock was ahead when it was closed, or the clocks are \
             behind now. Messages are not affected.",
            oldest.name,
            Day::containing(oldest.retained_from?)
        ))
        .remedy(format!(
            "Check the clocks of the database server and the inboxd host. If both are correct, run \
             {} to start the retention period now.",
            inboxd.with("acknowledge --clock").with_inbox(inbox.name())
        ));
    Some(problem)
}

/// Whether a problem of this kind says why the partition has not been removed. `Removal` includes
/// the partitions that `keep_while` keeps. The service adds the problems of its scheduler later,
/// with `Snapshot::add_scheduler_problem`.
fn explains(kind: ProblemKind, partition: &Partition) -> bool {
    match kind {
        ProblemKind::Removal
        | ProblemKind::DefaultPartition
        | ProblemKind::ForeignKey
        | ProblemKind::UnfinishedUndo
        | ProblemKind::Clock
        | ProblemKind::RunFailed => true,
        // These keep a run from closing partitions.
        ProblemKind::Filter | ProblemKind::Guard => partition.retained_from.is_none(),
        // No run has taken place lately. Only a run could record how often that is to be expected.
        ProblemKind::MissingPartition => {
            partition.expiry.is_none_or(|expiry| expiry.is_interrupted)
        }
        _ => false,
    }
}

/// Says how far the removal of a partition has come, and what usually keeps it there.
fn cause_and_remedy(
    partition: &Partition,
    inbox: &Inbox,
    now: DateTime<Utc>,
    inboxd: &Command,
) -> (String, String) {
    let run = inboxd.with("run");
    match removal_at(partition, inbox.removal_rules(), now) {
        None => (
            "It has not been closed to inserts, so its retention period has not begun.".into(),
            format!("Run {run}, and fix the cause of any error that it reports."),
        ),
        Some(at)
            if at <= now
                && partition
                    .expiry
                    .is_some_and(|expiry| expiry.stuck.is_some()) =>
        {
            (
                "An earlier maintenance run was unable to remove it.".into(),
                format!("Run {run}, which either removes it or names the obstacle."),
            )
        }
        Some(at) if at <= now => (
            "It is waiting for a scheduled maintenance run.".into(),
            format!(
                "Run {run}. The service removes partitions only at the times in schedule.cron, \
                 which are in UTC, so make sure that it is running at those times."
            ),
        ),
        Some(at) => (
            format!(
                "Its removal delay ends at {} or later, because maintenance runs were missed or \
                 the delay was restarted.",
                format::time(at, now)
            ),
            format!(
                "After an outage or a single change, no action is needed. Otherwise, check {} for \
                 repeated policy changes, retention holds or pauses, and give all inboxd processes \
                 and deployment scripts the same settings.",
                inboxd.with("history")
            ),
        ),
    }
}
