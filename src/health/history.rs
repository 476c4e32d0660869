//! Writes into the history when a problem began, and when it ended.

use chrono::{DateTime, Utc};

use super::{Problem, ProblemKind, Snapshot, Status, problem::title};
use crate::{
    clock, format,
    inbox::{QualifiedName, Replica},
    postgres::{
        DbError, Session, Sql, Store,
        store::{
            events::{EventKind, Level, NewEvent},
            problems::{self, OpenProblem},
        },
    },
};

/// The problems of one moment. They are recorded later if the database takes no writes now.
pub(crate) struct Sighting {
    at: DateTime<Utc>,
    problems: Vec<Problem>,
    /// Whether the database could be read. If not, no problem is known to have ended.
    is_complete: bool,
    untested: Vec<QualifiedName>,
}

/// A problem that has begun or ended, with a row for each of its inboxes.
pub(crate) struct Change {
    pub(crate) rows: Vec<OpenProblem>,
    pub(crate) event: NewEvent,
}

impl Sighting {
    pub(crate) fn of(snapshot: &Snapshot) -> Self {
        Self {
            at: snapshot
                .observed_at
                .filter(|_| !snapshot.stale)
                .unwrap_or_else(clock::now),
            problems: snapshot.problems.clone(),
            is_complete: !snapshot.stale,
            untested: snapshot.untested.clone(),
        }
    }

    pub(crate) async fn record(
        &self,
        session: &mut Session,
        replica: &Replica,
    ) -> Result<(), DbError> {
        let mut store = Store::open(session).await?;
        let mut open = store.open_problems().await?;
        open.retain(|row| {
            row.inbox
                .as_ref()
                .is_none_or(|inbox| replica.includes(inbox))
        });
        // Another process may have found these with a test that this one has not sent.
        let untested = |inbox| key(ProblemKind::TestInsert, Status::Failing, Some(inbox));
        let untested = Vec::from_iter(self.untested.iter().map(untested));
        open.retain(|row| !untested.contains(&row.key));
        let statement = |Change { rows, event }: &Change| match event.kind {
            EventKind::ProblemBegan => problems::begin(rows, event),
            _ => problems::end(rows, event),
        };
        let statements: Vec<Sql> = self.changes(&open).iter().map(statement).collect();
        store.write(statements).await
    }

    /// The problems that have ended and then those that have begun, with an event for each cause.
    pub(crate) fn changes(&self, open: &[OpenProblem]) -> Vec<Change> {
        let mut changes = Vec::new();
        let current = Vec::from_iter(self.problems.iter().flat_map(rows));
        let ended = without(open.to_vec(), &current);
        let causes = ended.chunk_by(|a, b| (a.since, &a.title) == (b.since, &b.title));
        for rows in causes.filter(|_| self.is_complete) {
            let mut event = self.event(EventKind::ProblemEnded, rows);
            let lasted = format::elapsed(self.at - rows[0].since);
            event.description = format!("Ended after {lasted}: {}", event.description);
            let rows = rows.to_vec();
            changes.push(Change { rows, event });
        }
        for problem in &self.problems {
            let rows = without(rows(problem), open);
            if !rows.is_empty() {
                let mut event = self.event(EventKind::ProblemBegan, &rows);
                let remedy = problem.remedy.as_deref().unwrap_or_default();
                event.detail = format!("{}\n{remedy}", problem.detail).trim().into();
                if problem.severity == Status::Failing {
                    event.level = Level::Error;
                }
                changes.push(Change { rows, event });
            }
        }
        changes
    }

    fn event(&self, kind: EventKind, rows: &[OpenProblem]) -> NewEvent {
        let inboxes = Vec::from_iter(rows.iter().filter_map(|row| row.inbox.clone()));
        let event = NewEvent::new(kind, None, title(&inboxes, &rows[0].title));
        NewEvent {
            at: Some(self.at),
            inboxes,
            ..event
        }
    }
}

/// Gives each problem the time at which it was first seen, if that is among the `open` ones.
pub(crate) fn backdate(problems: &mut [Problem], open: &[OpenProblem]) {
    for problem in problems {
        let rows = rows(problem);
        let known = open
            .iter()
            .filter(|known| rows.iter().any(|row| row.key == known.key));
        problem.since = known.map(|known| known.since).fold(problem.since, Ord::min);
    }
}

fn rows(problem: &Problem) -> Vec<OpenProblem> {
    let row = |inbox: Option<&QualifiedName>| OpenProblem {
        key: key(problem.kind, problem.severity, inbox),
        inbox: inbox.cloned(),
        title: problem.summary.clone(),
        since: problem.since,
    };
    match &problem.inboxes[..] {
        [] => vec![row(None)],
        inboxes => inboxes.iter().map(Some).map(row).collect(),
    }
}

fn without(mut rows: Vec<OpenProblem>, others: &[OpenProblem]) -> Vec<OpenProblem> {
    rows.retain(|row| others.iter().all(|other| other.key != row.key));
    rows
}

fn key(kind: ProblemKind, severity: Status, inbox: Option<&QualifiedName>) -> String {
    let inbox = inbox.map(ToString::to_string).unwrap_or_default();
    format!("{kind}/{severity}/{inbox}")
}
