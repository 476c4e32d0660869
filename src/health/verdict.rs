//! The verdict on what was observed: pure, and the only place that judges.

use std::{cmp::Reverse, collections::HashMap};

use chrono::{DateTime, Utc};

use super::{Problem, ProblemKind, due_steps::DueSteps, lock_table, remedies, retention};
use crate::{
    format,
    inbox::{Inbox, Partition, QualifiedName},
    maintenance::Observation,
    postgres::{DbError, ErrorKind, store::runs::RunRecord},
};

#[derive(Default)]
pub(super) struct Evidence {
    pub(super) observation: Observation,
    pub(super) failed_inserts: HashMap<QualifiedName, DbError>,
    pub(super) last_run: Option<RunRecord>,
}

/// Returns the problems, the worst first. Findings with one cause are one problem.
///
/// Failing, because inserts fail or messages can be lost or processed twice:
/// 1. The table does not fit, or has a defect of its guard, keys, triggers or owners.
/// 2. It has no partition for this moment, or its guard is out of date.
/// 3. A test insert fails or waits for a lock, or the server is read-only.
/// 4. A past partition vanished, and nobody has acknowledged that.
///
/// Warnings:
/// 1. A partition is missing for a time to come, or the last day has to take later messages.
/// 2. The last run failed, or one of its steps failed and is still due.
/// 3. The retention is unknown or was shortened, replicas disagree about it, or it does not fit
///    the lock table.
/// 4. The clocks of database and host differ, or the database has no inbox.
pub(super) fn judge(evidence: &Evidence) -> Vec<Problem> {
    let Observation {
        now,
        inboxes,
        misfits,
        ..
    } = &evidence.observation;
    let mut problems = Vec::new();
    for misfit in misfits {
        remedies::explain(&misfit.defect, &misfit.name).add_to(&mut problems, &misfit.name);
    }
    for inbox in inboxes {
        let mut found =
            DueSteps::new(inbox, &evidence.observation, evidence.last_run.as_ref()).problems();
        if found
            .iter()
            .all(|problem| problem.kind != ProblemKind::OutdatedGuard)
        {
            found.extend(failed_insert(inbox, evidence));
        }
        found.extend(
            inbox
                .defects
                .iter()
                .map(|defect| remedies::explain(defect, inbox.name())),
        );
        found.extend(lock_table::problem(inbox, evidence.observation.lock_table));
        found.extend(lost_days(inbox, *now));
        found.extend(retention::problems(inbox, *now));
        found
            .into_iter()
            .for_each(|problem| problem.add_to(&mut problems, inbox.name()));
    }
    // The cause of a failed run is a problem of an inbox already, if there is one.
    let run_error = evidence
        .last_run
        .as_ref()
        .and_then(|run| run.error.as_ref());
    if let Some(error) = run_error.filter(|_| problems.is_empty()) {
        problems.push(
            Problem::warning(ProblemKind::RunFailed, "The last maintenance run failed")
                .caused_by(error),
        );
    }
    if inboxes.is_empty() && misfits.is_empty() {
        let problem = Problem::warning(ProblemKind::NoInbox, "This database has no inbox");
        problems.push(problem.remedy("Run `inboxd init` or `inboxd adopt`."));
    }
    if let Some(difference) = evidence.observation.clock_difference {
        let title = format!(
            "The clocks of database and host differ by {}",
            format::rounded(difference.abs())
        );
        let problem = Problem::warning(ProblemKind::Clock, title)
            .detail("Nothing is removed until they agree.");
        problems.push(problem.remedy("Check the time synchronisation of both hosts."));
    }
    problems.iter_mut().for_each(|problem| problem.since = *now);
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

fn failed_insert(inbox: &Inbox, evidence: &Evidence) -> Option<Problem> {
    let problem = |summary| Problem::failing(ProblemKind::Insert, summary);
    if evidence.observation.is_read_only {
        let problem = problem("inserts fail").detail("The database is read-only.");
        return Some(
            problem.remedy("Connect to the primary, or reset default_transaction_read_only."),
        );
    }
    let error = evidence.failed_inserts.get(inbox.name())?;
    let problem = match error.kind {
        ErrorKind::Busy => {
            problem("inserts wait for a lock").remedy("They go on once the lock is released.")
        }
        _ => problem("inserts fail"),
    };
    Some(problem.caused_by(error))
}

fn lost_days(inbox: &Inbox, now: DateTime<Utc>) -> Option<Problem> {
    let lost: Vec<&Partition> = inbox.lost(now).collect();
    let (first, others) = lost.split_first()?;
    let day = first.range.day()?;
    let mut days = format::date(day.start());
    if !others.is_empty() {
        days += &format!(" and {}", format::count(others.len(), "more day"));
    }
    let problem = Problem::failing(
        ProblemKind::LostPartition,
        format!("the messages of {days} are gone"),
    )
    .detail(format!(
        "{} was dropped, but not by inboxd. Its messages are processed again if \
         they are redelivered.",
        first.name
    ))
    .remedy(format!(
        "Restore it from a backup, or accept the loss with `inboxd acknowledge \
         {day} {}`.",
        remedies::flag(inbox.name())
    ));
    Some(problem)
}
