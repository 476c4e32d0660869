//! Turns the facts read from the database into a list of problems. [`judge`] lists the rules.

use std::{cmp::Reverse, collections::HashMap};

use super::{
    Problem, ProblemKind, due_steps::DueSteps, lock_table, lost_days, remedies, retention,
    stall::Stalls,
};
use crate::service::{
    error::{Error, ErrorKind},
    format,
    inbox::QualifiedName,
    inspect::{Defect, Inbox, risky_publications},
    plan::Phase,
    postgres::{RunRecord, catalog::blockers::Blocker},
    run::Observation,
};

#[derive(Default)]
pub(super) struct Evidence {
    pub(super) observation: Observation,
    pub(super) failed_inserts: HashMap<QualifiedName, Error>,
    pub(super) blockers: Vec<Blocker>,
    pub(super) stalls: Stalls,
    pub(super) last_run: Option<RunRecord>,
}

/// Returns the problems, the most severe first. Inboxes with the same cause share one problem.
///
/// Failing, because inserts fail or messages can be lost or processed twice:
/// 1. The table is not a usable inbox, or has a defect that breaks inserts or deduplication.
/// 2. The inbox has no partition for the current time.
/// 3. Inserts wait for a lock, consumers wait and nothing commits, the server is read-only, or a
///    test insert has failed.
/// 4. A partition of today or earlier is lost or detached, and nobody has acknowledged that.
///
/// Warnings:
/// 1. A future partition is missing, or the last partition has to take later days' messages.
/// 2. The last run failed, or one of its steps failed and is still due.
/// 3. The retention is unknown or was shortened, or is too long for the lock table.
/// 4. The clocks of database and host differ, or the database has no inbox.
/// 5. The table has a defect, but each message is still processed once.
/// 6. A subscriber cannot follow a publication, and nobody has acknowledged that.
/// 7. An undo has begun and is not complete.
pub(super) fn judge(evidence: &Evidence) -> Vec<Problem> {
    let Observation {
        now,
        inboxes,
        unusable_tables,
        ..
    } = &evidence.observation;
    let mut problems = Vec::new();
    for unusable in unusable_tables {
        remedies::explain(&unusable.defect, &unusable.name).add_to(&mut problems, &unusable.name);
    }
    for inbox in inboxes {
        for problem in of_inbox(inbox, evidence) {
            problem.add_to(&mut problems, inbox.name());
        }
    }
    let run_error = evidence.last_run.iter().find_map(|run| run.error.as_ref());
    let is_reported = |error| problems.iter().any(|problem| problem.is_caused_by(error));
    if let Some(error) = run_error.filter(|error| !is_reported(error)) {
        problems.push(
            Problem::warning(ProblemKind::RunFailed, "The last maintenance run failed")
                .caused_by(error),
        );
    }
    if inboxes.is_empty() && unusable_tables.is_empty() {
        let problem = Problem::warning(ProblemKind::NoInbox, "This database has no inbox");
        problems.push(problem.remedy("Run `inboxd init` or `inboxd adopt`."));
    }
    if let Some(difference) = evidence.observation.clock_difference() {
        let title = format!(
            "The clocks of database and host differ by {}",
            format::rounded(difference)
        );
        let problem = Problem::warning(ProblemKind::Clock, title)
            .detail("Nothing is removed until they agree.");
        problems.push(problem.remedy("Check the time synchronisation of both hosts."));
    }
    problems.iter_mut().for_each(|problem| problem.since = *now);
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// Returns the problems of one inbox. Defects of the table come first, as they can block runs.
fn of_inbox(inbox: &Inbox, evidence: &Evidence) -> Vec<Problem> {
    let observation = &evidence.observation;
    let due = DueSteps::new(inbox, observation, evidence.last_run.as_ref());
    let mut found = Vec::new();
    for defect in &inbox.defects {
        let problem = remedies::explain(defect, inbox.name());
        found.push(match defect {
            // Report only the first defect of the guard trigger: one repair fixes all of them.
            Defect::Guard(damage) if inbox.guard_defects().next() != Some(damage) => continue,
            Defect::Guard(_) => due.with_cause(Phase::RepairGuard, problem),
            Defect::MissingChangeTrigger(_) => due.with_cause(Phase::Configure, problem),
            Defect::MissingCtidCheck | Defect::UnprotectedDays(_) | Defect::WrongIdentity(_) => {
                due.with_cause(Phase::Adjust, problem)
            }
            _ => problem,
        });
    }
    found.extend(due.problems());
    found.extend(lost_days::problems(inbox, observation, &due));
    let stall = || evidence.stalls.get(&inbox.parent.oid).cloned();
    found.extend(waiting_inserts(inbox, evidence).or_else(stall));
    for (name, risk) in risky_publications(inbox) {
        found.push(remedies::of_publication(inbox, name, risk));
    }
    let has_setting = found
        .iter()
        .any(|problem| problem.kind == ProblemKind::Setting);
    if observation.server.is_read_only && !has_setting {
        let problem = Problem::failing(ProblemKind::Insert, "inserts fail")
            .detail("The database is read-only.")
            .remedy("Connect to the primary, or reset default_transaction_read_only.");
        found.push(problem);
    }
    if let Some(error) = evidence.failed_inserts.get(inbox.name()) {
        found.push(failed_insert(inbox, error));
    }
    found.extend(
        inbox
            .is_pinned()
            .then(|| remedies::of_unfinished_undo(inbox)),
    );
    found.extend(lock_table::problem(inbox, &observation.server));
    found.extend(retention::unknown(inbox));
    found.extend(retention::shortened(inbox, observation.now));
    found
}

fn waiting_inserts(inbox: &Inbox, evidence: &Evidence) -> Option<Problem> {
    let mut blockers = evidence.blockers.iter();
    let cause = format!("{}.", blockers.find(|one| one.locks(&inbox.parent))?);
    let problem = Problem::failing(ProblemKind::Lock, "inserts wait for a lock").detail(cause);
    Some(problem.remedy("Inserts continue once that transaction ends."))
}

fn failed_insert(inbox: &Inbox, error: &Error) -> Problem {
    if error.kind != ErrorKind::AcceptedTwice {
        // Citus shards are checked even when no test insert can be sent, so use another kind.
        let is_distributed = inbox.parent.is_distributed();
        let kind = if is_distributed {
            ProblemKind::Insert
        } else {
            ProblemKind::TestInsert
        };
        return Problem::failing(kind, "inserts fail")
            .detail("A test of the inbox has failed:")
            .caused_by(error)
            .remedy("Remove the cause that the error names.");
    }
    Problem::failing(ProblemKind::TestInsert, "duplicates are not recognised")
        .detail("A test has delivered a stored message again, and it was accepted as new.")
        .remedy(format!(
            "Run `inboxd repair {}`.",
            format::inbox_flag(inbox.name())
        ))
}
