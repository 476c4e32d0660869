//! The verdict on what was observed: pure, and the only place that judges. The page, API, metrics and CLI show it.

mod inbox;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use chrono::{DateTime, Utc};
use serde::Serialize;
use strum::{Display, VariantArray};
use utoipa::ToSchema;

use crate::{
    format::rounded,
    inbox::{Policy, TableName},
    maintenance::{Observed, StepReport},
    plan::Step,
    postgres::{DbError, Pause},
};

/// The state in one word.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    ToSchema,
    Display,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Status {
    /// Nothing is wrong.
    #[default]
    Healthy,
    /// Messages are processed once, but something needs attention.
    Warning,
    /// Inserts fail, or messages can be lost or processed twice.
    Failing,
}

/// Something that is wrong, with one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// The same as long as the problem lasts, such as `missing_partition/public.inbox`.
    pub(crate) id: String,
    /// Its weight: a warning or a failure.
    pub(crate) severity: Status,
    /// The inboxes that have it. Empty if it does not belong to an inbox.
    pub(crate) inboxes: Vec<String>,
    /// One line, without any text of the database.
    pub(crate) title: String,
    /// When it was first seen.
    pub(crate) since: DateTime<Utc>,
    /// What follows from it, and the server's own message.
    pub(crate) detail: String,
    /// What to do. Commands are in backticks, and none of them removes messages.
    pub(crate) remedy: Option<String>,
    /// The statements that are due, if a person applies them: see `maintenance` in the configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sql: Option<String>,
}

impl Problem {
    /// A problem that belongs to no inbox yet.
    pub(crate) fn new(
        id: &str,
        severity: Status,
        title: String,
        detail: String,
        remedy: Option<String>,
    ) -> Self {
        Self {
            id: id.to_owned(),
            severity,
            inboxes: Vec::new(),
            title,
            since: DateTime::default(),
            detail,
            remedy,
            sql: None,
        }
    }
}

/// The status that follows from the problems.
pub(crate) fn status<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Status {
    let severities = problems.into_iter().map(|problem| problem.severity);
    severities.max().unwrap_or_default()
}

/// What the verdict is judged from.
pub(crate) struct Evidence<'a> {
    /// The configured inboxes.
    pub(crate) policies: &'a [Policy],
    /// Their state.
    pub(crate) observed: &'a Observed,
    /// The steps that a run would take now.
    pub(crate) due: &'a [Step],
    /// Why a test insert into each inbox failed; `None` if it did not, or could not be tried.
    pub(crate) probes: &'a [Option<DbError>],
    /// The steps of the last run.
    pub(crate) last_steps: &'a [StepReport],
    /// Why the last run ended before its steps.
    pub(crate) last_error: Option<&'a DbError>,
    /// The pause of the maintenance.
    pub(crate) paused: Option<&'a Pause>,
}

/// Judges what was observed.
///
/// Failing, because inserts fail or messages can be lost or processed twice:
/// 1. The inbox does not exist, or is partitioned by something else.
/// 2. It has no partition for this moment.
/// 3. A test insert fails or waits for a lock. A row that breaks a rule of the user's own proves nothing.
/// 4. The guard is missing or disabled, or a partition has no key.
/// 5. A further unique index or a trigger before inserts can drop new messages.
/// 6. Forced row-level security hides messages from the guard, or a past day must be opened again and was not.
/// 7. An adoption was interrupted, and inserts fail in less than 12 hours.
/// 8. A past partition vanished although no run removed it, and nobody has acknowledged that.
///
/// Warnings:
/// 1. A partition is missing for a time to come, and a run did not create it.
/// 2. The last run failed, or failed to remove or summarise a day, and that is still due. With `maintenance = "report"`, a removal
///    is due.
/// 3. An adoption was interrupted, or a default partition keeps expired days from being removed.
/// 4. The clocks of database and host differ.
///
/// Findings with one cause are one problem, also over several inboxes.
pub(crate) fn judge(evidence: &Evidence<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (index, (state, policy)) in evidence
        .observed
        .inboxes
        .iter()
        .zip(evidence.policies)
        .enumerate()
    {
        let probe = evidence.probes.get(index).and_then(Option::as_ref);
        for problem in inbox::problems(evidence, state, policy, probe) {
            add(&mut problems, problem, &state.table);
        }
    }
    let mut problems: Vec<Problem> = problems
        .into_iter()
        .map(|(_, problem)| with_inboxes(problem))
        .collect();
    // The cause of a failed run is a problem of an inbox already, if there is one.
    if let Some(error) = evidence.last_error.filter(|_| problems.is_empty()) {
        let title = "The last maintenance run failed".into();
        problems.push(Problem::new(
            "run_failed",
            Status::Warning,
            title,
            error.reason(),
            None,
        ));
    }
    if let Some(difference) = evidence.observed.clock_difference {
        let title = format!(
            "The clocks of database and host differ by {}",
            rounded(difference.abs())
        );
        let detail = "Nothing is removed until they agree.".into();
        let remedy = "Check the time synchronisation of both hosts.".into();
        problems.push(Problem::new(
            "clock",
            Status::Warning,
            title,
            detail,
            Some(remedy),
        ));
    }
    problems
        .iter_mut()
        .for_each(|problem| problem.since = evidence.observed.now);
    problems.sort_by_key(|problem| Reverse(problem.severity));
    problems
}

/// Adds a problem of an inbox, or adds the inbox to a problem with the same cause.
fn add(problems: &mut Vec<(String, Problem)>, mut problem: Problem, inbox: &TableName) {
    // One message of the server names another table for each inbox.
    let text = format!("{} {}\n{}", problem.id, problem.title, problem.detail);
    let cause = text.replace("inboxd", "").replace(inbox.table(), "…");
    let Some((_, known)) = problems.iter_mut().find(|(other, _)| *other == cause) else {
        problem.inboxes.push(inbox.to_string());
        return problems.push((cause, problem));
    };
    known.inboxes.push(inbox.to_string());
    if let (Some(known), Some(remedy)) = (&mut known.remedy, problem.remedy)
        && !known.lines().any(|line| line == remedy)
    {
        known.push('\n');
        known.push_str(&remedy);
    }
    if let (Some(known), Some(sql)) = (&mut known.sql, problem.sql) {
        known.push_str(&sql);
    }
}

/// Puts the inboxes into id and title.
fn with_inboxes(problem: Problem) -> Problem {
    let first = problem.inboxes.first().map_or("", String::as_str);
    let names = match problem.inboxes.len() {
        1 => short_name(first).to_owned(),
        count => format!("{count} inboxes"),
    };
    Problem {
        id: format!("{}/{first}", problem.id),
        title: format!("{names}: {}", problem.title),
        ..problem
    }
}

/// `orders_inbox` for `public.orders_inbox`
pub(crate) fn short_name(table: &str) -> &str {
    table.strip_prefix("public.").unwrap_or(table)
}
