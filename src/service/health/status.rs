//! Turns the facts read from the database into a list of problems. [`judge`] lists the rules.

use std::{cmp::Reverse, collections::HashMap};

use uuid::Uuid;

use super::{
    Problem, ProblemKind, Status, doubled, due_steps::DueSteps, lock_table, lost_partitions,
    overdue, remedies, retention, test_inserts::Failure,
};
use crate::service::{
    error::{Error, ErrorKind},
    format,
    inbox::{Defect, Inbox, QualifiedName, Settings},
    inspect::{UnusableTable, risky_publications, wider_indexes},
    plan::is_referenced,
    postgres::{RunRecord, catalog::statistics::StatisticsByTable},
    run::{Observation, clock_check, command::Command},
};

/// The facts that one health check has read.
#[derive(Default)]
pub(super) struct Evidence {
    pub(super) observation: Observation,
    pub(super) statistics: StatisticsByTable,
    pub(super) failed_inserts: HashMap<QualifiedName, Failure>,
    /// The problem of each blocked inbox, by its oid.
    pub(super) blockages: HashMap<u32, Problem>,
    pub(super) last_run: Option<RunRecord>,
    /// The settings that this process has stored, and will store again at its next start.
    pub(super) applied_settings: HashMap<Uuid, Settings>,
    /// The warning that the server is short of connections.
    pub(super) shortage: Option<Problem>,
}

/// Returns the problems, the most severe first. Inboxes with the same cause share one problem.
///
/// Failing, because inserts fail, messages can be lost or processed twice, or maintenance has
/// stopped:
/// 1. The table is not a usable inbox, or has a defect that breaks inserts or deduplication.
/// 2. The inbox has no partition for the current time. While the last partition takes the rows
///    instead, a pause or an undo makes this a warning.
/// 3. The inbox is blocked (see `blockage_rule.rs`), the server is read-only, a duplicate was
///    accepted, or a test of the inbox or its disk fails and no message is committed.
/// 4. A partition of today or earlier is lost or detached, and nobody has acknowledged that.
/// 5. The removal of a partition has been stuck for a week (see `plan/stuck.rs`).
///
/// Warnings:
/// 1. A future partition is missing, or is not open for inserts.
/// 2. The last run failed, or one of its steps failed and is still due.
/// 3. The retention is unknown or too long for the lock table. Or the stored policy keeps less than
///    the configuration, or less than it did before a recent change. Or a restart of the service
///    would make it keep less.
/// 4. The clocks of database and host differ, or the database has no inbox.
/// 5. The table has a defect, or redeliveries of some stored messages violate a constraint, but
///    each message is still processed once.
/// 6. A subscriber cannot follow a publication, or a unique index is wider than the message key,
///    and nobody has acknowledged that.
/// 7. An undo has begun and is not complete.
/// 8. A deduplication gap or a restore has doubled messages, or their count has failed, until that
///    is acknowledged.
/// 9. The server is short of connections.
/// 10. A partition is overdue for removal, and no other problem explains why. Or a wrong clock has
///     put the start of its retention in the future.
/// 11. A test of the inbox or its disk fails, but messages keep being committed.
/// 12. Inserts are slow, because the duplicate filter is far behind or overfull.
/// 13. The message key of a copy of an inbox is not unique.
pub(super) fn judge(evidence: &Evidence, inboxd: &Command) -> Vec<Problem> {
    let observation = &evidence.observation;
    let mut problems = Vec::new();
    for table in &observation.unusable_tables {
        unusable_table_problem(table, &observation.inboxes, inboxd)
            .add_to(&mut problems, &table.name);
    }
    for inbox in &observation.inboxes {
        for problem in problems_of_inbox(inbox, evidence, inboxd) {
            problem.add_to(&mut problems, inbox.name());
        }
    }

    let copies = &observation.keyless_copies;
    problems.extend(remedies::keyless_copies_problem(copies, inboxd));
    problems.extend(failed_run_problem(evidence, &problems));
    problems.extend(no_inbox_problem(observation, inboxd));
    problems.extend(wrong_clock_problem(observation));
    problems.extend(evidence.shortage.clone());
    for inbox in &observation.inboxes {
        let overdue = overdue::problem(inbox, observation, &problems, inboxd);
        let future_closing = overdue::future_closing_problem(inbox, observation, inboxd);
        for problem in overdue.into_iter().chain(future_closing) {
            problem.add_to(&mut problems, inbox.name());
        }
    }

    for problem in &mut problems {
        problem.since = observation.now;
    }
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// A table that is missing or unmanaged may be a mistake in the settings, so the problem names the
/// inboxes that the operator may have meant.
fn unusable_table_problem(table: &UnusableTable, inboxes: &[Inbox], inboxd: &Command) -> Problem {
    let problem = remedies::problem_with_former_policy(table, inboxd);
    if inboxes.is_empty() || !matches!(table.defect, Defect::NoTable | Defect::NotManaged) {
        return problem;
    }
    let names: Vec<_> = inboxes.iter().map(Inbox::name).collect();
    problem.detail(format!(
        "In this database, inboxd manages {}. If your configuration is meant for an existing \
         inbox, correct its setting `table`, which is public.inbox by default.",
        format::list(&names)
    ))
}

/// Returns the problems of one inbox. Defects of the table come first, as they can block runs.
fn problems_of_inbox(inbox: &Inbox, evidence: &Evidence, inboxd: &Command) -> Vec<Problem> {
    let observation = &evidence.observation;
    let last_run = evidence.last_run.as_ref();
    let due = DueSteps::new(inbox, observation, last_run, inboxd);

    let mut problems = problems_of_defects(inbox, observation, &due, inboxd);
    let mut due_problems = due.problems(&evidence.statistics);
    // While a Citus worker is down, every step fails for that reason, which is reported below.
    let failure = evidence.failed_inserts.get(inbox.name());
    if inbox.parent.is_distributed() && matches!(failure, Some(Failure::Inserts(_))) {
        due_problems.retain(|problem| problem.severity == Status::Failing);
    }
    problems.extend(due_problems);
    problems.extend(lost_partitions::problems(inbox, observation, &due, inboxd));
    problems.extend(doubled::problems(inbox, last_run, inboxd));
    problems.extend(evidence.blockages.get(&inbox.parent.oid).cloned());
    for (name, risk) in risky_publications(inbox) {
        problems.push(remedies::publication_problem(inbox, name, risk, inboxd));
    }
    for name in wider_indexes(inbox) {
        problems.push(remedies::wider_index_problem(inbox, name, inboxd));
    }
    problems.extend(read_only_problem(observation, &problems));
    // If this check's test has failed too, `add_to` merges the two problems.
    if inbox.has_failed_test {
        problems.push(remedies::accepted_duplicate_problem(inbox, inboxd));
    }
    if let Some(failure) = failure {
        problems.push(match failure {
            Failure::Test(error, commits) if commits.are_arriving() => {
                failed_test_problem(inbox, error)
            }
            Failure::Inserts(error) | Failure::Test(error, _) => {
                failed_insert_problem(inbox, error, inboxd)
            }
            Failure::Redeliveries(error) => failed_redelivery_problem(error),
        });
    }
    // An inbox is pinned from the start of an undo until that is completed or cancelled.
    if inbox.is_pinned() {
        problems.push(remedies::unfinished_undo_problem(inbox, inboxd));
    }
    problems.extend(lock_table::shortage_problem(inbox, &observation.server));
    let applied = evidence.applied_settings.get(&inbox.stored.id);
    problems.extend(retention::problems(inbox, applied, observation, inboxd));
    problems
}

/// Returns a problem for each defect. If a run should have repaired it, the problem has the reason.
fn problems_of_defects(
    inbox: &Inbox,
    observation: &Observation,
    due: &DueSteps,
    inboxd: &Command,
) -> Vec<Problem> {
    let first_guard_defect = inbox.guard_defects().next();
    let mut problems = Vec::new();
    for defect in &inbox.defects {
        // Report only the first defect of the guard, because one run fixes all of them.
        if let Defect::Guard(damage) = defect
            && Some(damage) != first_guard_defect
        {
            continue;
        }

        let (mut problem, repair) = remedies::describe(defect, inbox.name(), inboxd);
        if problem.kind == ProblemKind::ForeignKey {
            let referenced = inbox.attached().filter(|it| is_referenced(it, inbox));
            problem = overdue::fail_if_long_stuck(problem, referenced, inbox, observation);
        }
        match repair {
            Some(phase) => problems.push(due.with_cause_and_remedy(phase, problem)),
            None => problems.push(problem),
        }
    }
    problems
}

/// Reports a read-only session, unless a harmful setting is reported, which may be the cause. A
/// login that is itself read-only counts too, because its setting hides that of the server.
fn read_only_problem(observation: &Observation, known: &[Problem]) -> Option<Problem> {
    let has_harmful_setting = known
        .iter()
        .any(|problem| problem.kind == ProblemKind::Setting);
    if !observation.server.is_read_only || has_harmful_setting {
        return None;
    }

    let problem = Problem::failing(ProblemKind::Insert, "inserts fail")
        .detail("Either the database or only inboxd's login is read-only.")
        .remedy(
            "If only that login is read-only, and no consumer uses it, use another login for \
             inboxd. If the server is a standby, connect inboxd and the consumers to the primary. \
             Otherwise, unless writes were stopped on purpose, reset \
             default_transaction_read_only.",
        );
    Some(problem)
}

fn failed_insert_problem(inbox: &Inbox, error: &Error, inboxd: &Command) -> Problem {
    if error.kind == ErrorKind::AcceptedTwice {
        return remedies::accepted_duplicate_problem(inbox, inboxd);
    }

    let kind = kind_of_failed_test(inbox, error);
    if error.is_disk_full() {
        return Problem::failing(kind, "the disk is full")
            .detail(
                "Every insert that needs more disk space fails. inboxd's test of the inbox failed \
                 with this error:",
            )
            .caused_by(error)
            .remedy(
                "Free space on the disk that holds the inbox, or enlarge that disk. To drop old \
                 partitions immediately, see \"When the disk is full\" in docs/operations.md.",
            );
    }
    Problem::failing(kind, "inserts fail")
        .detail("inboxd's test of the inbox failed with this error:")
        .caused_by(error)
        .remedy("Fix the cause of the error.")
}

/// The warning for a test that fails although consumers keep committing messages.
fn failed_test_problem(inbox: &Inbox, error: &Error) -> Problem {
    let kind = kind_of_failed_test(inbox, error);
    if error.is_disk_full() {
        return Problem::warning(
            kind,
            "a disk is full, but messages are still being committed",
        )
        .detail(
            "The full disk may hold only temporary files, which a build of the duplicate \
                 filter needs. inboxd's test of the inbox failed with this error:",
        )
        .caused_by(error)
        .remedy("Free space on the disk, or enlarge it.");
    }
    Problem::warning(
        kind,
        "the test insert fails, but messages are still being committed",
    )
    .detail(
        "The error may affect only inboxd's own session, or only some messages. While it \
             lasts, the test cannot confirm that duplicates are detected:",
    )
    .caused_by(error)
    .remedy(
        "Fix the cause of the error. If a trigger needs a setting that your consumers provide, \
         set it in inboxd's URL, as in `?options=-c%20app.tenant%3Dx`.",
    )
}

/// A process that may not send test inserts never ends a `TestInsert` problem. It does check the
/// disk and Citus shards, so their failures need another kind.
fn kind_of_failed_test(inbox: &Inbox, error: &Error) -> ProblemKind {
    if error.is_disk_full() || inbox.parent.is_distributed() {
        ProblemKind::Insert
    } else {
        ProblemKind::TestInsert
    }
}

fn failed_redelivery_problem(error: &Error) -> Problem {
    let summary = "redeliveries of some stored messages fail";
    Problem::warning(ProblemKind::TestInsert, summary)
        .detail(
            "New messages are accepted. However, some older rows violate a constraint that was \
             added as `not valid`. When one of those messages is delivered again, inboxd moves its \
             stored row to today's partition, and PostgreSQL checks the constraint during the \
             move. The insert then fails with this error instead of being skipped:",
        )
        .caused_by(error)
        .remedy(
            "Update the older rows so that they satisfy the constraint, or wait until they expire.",
        )
}

/// Reports the error that ended the last run, unless a known problem quotes it already.
fn failed_run_problem(evidence: &Evidence, known: &[Problem]) -> Option<Problem> {
    let error = evidence.last_run.as_ref()?.error.as_ref()?;
    if known.iter().any(|problem| problem.is_caused_by(error)) {
        return None;
    }

    let problem = Problem::warning(ProblemKind::RunFailed, "The last maintenance run failed");
    Some(problem.caused_by(error))
}

fn no_inbox_problem(observation: &Observation, inboxd: &Command) -> Option<Problem> {
    if !observation.inboxes.is_empty() || !observation.unusable_tables.is_empty() {
        return None;
    }

    let remedy = format!(
        "To manage an existing table, such as a former inbox, begin with {}. To create a new \
         table, run {}.",
        inboxd.with("adopt --inbox TABLE --dry-run"),
        inboxd.with("init --inbox NEW_TABLE")
    );
    Some(Problem::warning(ProblemKind::NoInbox, "This database has no inbox").remedy(remedy))
}

fn wrong_clock_problem(observation: &Observation) -> Option<Problem> {
    let difference = format::rounded(clock_check::excessive_difference(&observation.server)?);
    let summary =
        format!("The clocks of the database server and the inboxd host differ by {difference}");
    let problem = Problem::warning(ProblemKind::Clock, summary)
        .detail(
            "A wrong clock could make partitions expire too early, so inboxd removes no partitions \
             until the clocks agree.",
        )
        .remedy("Check the time synchronisation of both hosts.");
    Some(problem)
}
