//! Compares the problems that were seen with those that are recorded as open.

use chrono::{DateTime, Utc};

use super::events;
use crate::service::{
    error::Result,
    inbox::{QualifiedName, Scope},
    postgres::{Event, OpenProblem, Sql, Store, store},
};

/// The problems that one health check saw, or the gaps that one run saw.
pub(crate) struct SeenProblems {
    pub(crate) at: DateTime<Utc>,
    pub(crate) problems: Vec<OpenProblem>,
    pub(crate) coverage: Coverage,
}

/// The problems that a check looked for. An open problem that it did not look for stays open.
pub(crate) enum Coverage {
    /// The check could not read the database.
    Nothing,
    /// The problems of the database and of the inboxes in the scope, except those with these keys.
    Problems { scope: Scope, except: Vec<String> },
    /// The gaps with these keys, except that of a failed test insert.
    Gaps { keys: Vec<String> },
}

/// A problem that has begun or ended, with one row of `inboxd.problems` for each affected inbox.
pub(crate) struct Change {
    pub(crate) transition: Transition,
    pub(crate) rows: Vec<OpenProblem>,
    /// The event for the history. `None` when a gap begins, because only its end is logged.
    pub(crate) event: Option<Event>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transition {
    Began,
    Ended,
}

impl SeenProblems {
    /// Updates `inboxd.problems`, and writes an event for each change.
    pub(crate) async fn record(&self, store: &mut Store<'_>) -> Result<()> {
        let open = store.open_problems().await?;
        let statements = self.changes(&open).iter().map(Change::record_sql).collect();
        store.write(statements).await
    }

    /// Returns the open problems that have ended, and then the problems that are new.
    pub(crate) fn changes(&self, open: &[OpenProblem]) -> Vec<Change> {
        let mut ended = rows_missing_from(open, &self.problems);
        ended.retain(|problem| self.coverage.includes(problem));
        let begun = rows_missing_from(&self.problems, open);

        // Adjacent rows with the same cause are one problem of several inboxes, with one event.
        let mut changes = Vec::new();
        for rows in ended.chunk_by(OpenProblem::has_same_cause) {
            changes.push(Change::new(Transition::Ended, rows, self.at));
        }
        for rows in begun.chunk_by(OpenProblem::has_same_cause) {
            changes.push(Change::new(Transition::Began, rows, self.at));
        }
        changes
    }
}

impl Coverage {
    fn includes(&self, problem: &OpenProblem) -> bool {
        match self {
            Self::Nothing => false,
            Self::Problems { scope, except } => {
                let inbox = problem.inbox.as_ref();
                let is_in_scope = inbox.is_none_or(|inbox| scope.includes(inbox));
                // A health check does not list the gaps, so it must leave them open.
                is_in_scope && !problem.is_gap() && !except.contains(&problem.key)
            }
            Self::Gaps { keys } => keys.contains(&problem.key) && !problem.is_failed_test,
        }
    }
}

impl Change {
    pub(super) fn new(transition: Transition, rows: &[OpenProblem], at: DateTime<Utc>) -> Self {
        Self {
            transition,
            rows: rows.to_vec(),
            event: event_of_change(transition, rows, at),
        }
    }

    pub(super) fn record_sql(&self) -> Sql {
        match self.transition {
            Transition::Began => store::problems::begin_sql(&self.rows, self.event.as_ref()),
            Transition::Ended => store::problems::end_sql(&self.rows, self.event.as_ref()),
        }
    }
}

/// Returns the one event for all rows of a change, which have the same cause. `None` when a
/// gap begins, because the event at its end reports the whole period.
fn event_of_change(
    transition: Transition,
    rows: &[OpenProblem],
    at: DateTime<Utc>,
) -> Option<Event> {
    let first = rows.first()?;
    let inboxes: Vec<QualifiedName> = rows.iter().filter_map(|row| row.inbox.clone()).collect();

    let event = match transition {
        Transition::Began if first.is_gap() => return None,
        Transition::Began => events::problem_began(first, &inboxes),
        Transition::Ended if first.is_gap() => events::gap_ended(first, &inboxes, at),
        Transition::Ended => events::problem_ended(first, &inboxes, at),
    };
    Some(Event {
        at,
        inboxes,
        ..event
    })
}

/// Returns the rows whose key is not among `others`.
fn rows_missing_from(rows: &[OpenProblem], others: &[OpenProblem]) -> Vec<OpenProblem> {
    rows.iter()
        .filter(|row| others.iter().all(|other| other.key != row.key))
        .cloned()
        .collect()
}
