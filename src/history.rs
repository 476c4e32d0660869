//! Tracks when problems and exposures begin and end, and writes each change into the history.
//!
//! An exposure is a time in which an inbox could accept a duplicate. Health checks report problems
//! here, and runs report exposures before they repair the cause. Both are compared with the rows of
//! `inboxd.problems`, so a change is recorded once, however many replicas see it.

use std::collections::HashMap;

use chrono::{DateTime, TimeDelta, Utc};
use uuid::Uuid;

use crate::{
    error::Result,
    format,
    inbox::QualifiedName,
    inspect::Inbox,
    postgres::{
        Event, EventKind, OpenProblem, Session, Store,
        store::problems::{self, UNKNOWN_TIME},
    },
};

/// The problems or the exposures that were found at one moment.
pub(crate) struct Findings {
    pub(crate) at: DateTime<Utc>,
    pub(crate) found: Vec<OpenProblem>,
    /// Whether an open problem was looked for. If not, its absence does not mean that it has ended.
    pub(crate) was_checked: Box<dyn Fn(&OpenProblem) -> bool + Send + Sync>,
}

/// A problem that has begun or ended, with a row for each of its inboxes.
pub(crate) struct Change {
    pub(crate) has_begun: bool,
    pub(crate) rows: Vec<OpenProblem>,
    /// `None` if an exposure has begun. It gets a single event, at its end.
    pub(crate) event: Option<Event>,
}

impl Findings {
    /// The exposures of these inboxes. Each counts from the last time at which its inbox was exact.
    pub(crate) fn of_exposures(
        inboxes: &[Inbox],
        exact_at: &HashMap<Uuid, DateTime<Utc>>,
        now: DateTime<Utc>,
    ) -> Self {
        let exposure = |inbox: &Inbox| {
            let since = exact_at.get(&inbox.stored.id).unwrap_or(&UNKNOWN_TIME);
            Some(OpenProblem::exposure(inbox, inbox.exposure(now)?, *since))
        };
        let keys = Vec::from_iter(inboxes.iter().map(problems::exposure_key));
        Self {
            at: now,
            found: inboxes.iter().filter_map(exposure).collect(),
            was_checked: Box::new(move |open| keys.contains(&open.key)),
        }
    }

    pub(crate) async fn record(&self, session: &mut Session) -> Result<()> {
        let mut store = Store::open(session).await?;
        let changes = self.changes(&store.open_problems().await?);
        let statements = changes.iter().map(|change| {
            if change.has_begun {
                problems::begin(&change.rows, change.event.as_ref())
            } else {
                problems::end(&change.rows, change.event.as_ref())
            }
        });
        store.write(statements.collect()).await
    }

    /// The open problems that have ended, and then the problems that have begun.
    pub(crate) fn changes(&self, open: &[OpenProblem]) -> Vec<Change> {
        let mut ended = without(open, &self.found);
        ended.retain(|row| (self.was_checked)(row));
        let mut changes = Vec::new();
        for (has_begun, rows) in [(false, ended), (true, without(&self.found, open))] {
            changes.extend(
                rows.chunk_by(OpenProblem::has_same_cause)
                    .map(|rows| Change {
                        has_begun,
                        rows: rows.to_vec(),
                        event: self.event(has_begun, rows),
                    }),
            );
        }
        changes
    }

    fn event(&self, has_begun: bool, rows: &[OpenProblem]) -> Option<Event> {
        let inboxes = Vec::from_iter(rows.iter().filter_map(|row| row.inbox.clone()));
        let row = rows.first()?;
        let event = match (row.is_exposure(), has_begun) {
            (false, true) => Event {
                level: row.level,
                detail: Some(row.detail.clone()).filter(|detail| !detail.is_empty()),
                ..Event::new(EventKind::ProblemBegan, None, title(&inboxes, &row.title))
            },
            (false, false) => {
                let lasted = format::elapsed(self.at - row.since);
                let text = format!("Ended after {lasted}: {}", title(&inboxes, &row.title));
                Event::new(EventKind::ProblemEnded, None, text)
            }
            (true, true) => return None,
            (true, false) => Event {
                detail: Some(format!("The cause: {}.", row.title)),
                ..Event::new(
                    EventKind::Exposure,
                    None,
                    title(&inboxes, &self.time_in_doubt(row)),
                )
            },
        };
        Some(Event {
            at: self.at,
            inboxes,
            ..event
        })
    }

    fn time_in_doubt(&self, exposure: &OpenProblem) -> String {
        let since = Some(exposure.since).filter(|since| *since != UNKNOWN_TIME);
        let from = since.map_or("an unknown time".into(), format::timestamp);
        // The text has whole seconds, so the end is rounded up.
        let to = format::timestamp(self.at + TimeDelta::seconds(1));
        format!(
            "messages that were delivered again between {from} and {to} may have been processed \
             twice"
        )
    }
}

/// `orders: inserts fail`, or `3 inboxes: inserts fail`.
pub(crate) fn title(inboxes: &[QualifiedName], summary: &str) -> String {
    match inboxes {
        [] => summary.into(),
        [inbox] => format!("{}: {summary}", inbox.short()),
        _ => format!("{} inboxes: {summary}", inboxes.len()),
    }
}

fn without(rows: &[OpenProblem], others: &[OpenProblem]) -> Vec<OpenProblem> {
    let is_absent = |row: &&OpenProblem| others.iter().all(|other| other.key != row.key);
    rows.iter().filter(is_absent).cloned().collect()
}
