//! Tracks when problems and exposures begin and end, and writes each change into the history.
//!
//! An exposure is a period in which an inbox could accept a duplicate. Health checks report
//! problems here, and runs report exposures before they repair the cause. Both are compared with
//! the table `inboxd.problems`, so each change is recorded once, however many processes see it.

use std::collections::HashMap;

use chrono::{DateTime, TimeDelta, Utc};
use uuid::Uuid;

use crate::service::{
    error::Result,
    format,
    inbox::QualifiedName,
    inspect::Inbox,
    postgres::{
        Event, EventKind, OpenProblem, Session, Store,
        store::problems::{self, UNKNOWN_TIME},
    },
};

/// The problems that one health check found, or the exposures that one run found.
pub(crate) struct Findings {
    pub(crate) at: DateTime<Utc>,
    pub(crate) found: Vec<OpenProblem>,
    /// Whether this check looked for a given open problem. If not, the problem stays open.
    pub(crate) was_checked: Box<dyn Fn(&OpenProblem) -> bool + Send + Sync>,
}

/// A problem that has begun or ended, with one row of `inboxd.problems` for each affected inbox.
pub(crate) struct Change {
    pub(crate) has_begun: bool,
    pub(crate) rows: Vec<OpenProblem>,
    /// The event for the history. `None` when an exposure begins, because only its end is logged.
    pub(crate) event: Option<Event>,
}

impl Findings {
    /// Finds the inboxes that could accept a duplicate now. Each such exposure is dated from the
    /// last time that its inbox was seen to refuse all duplicates.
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

    /// Returns the open problems that have ended, and then the problems that are new.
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
        // Timestamps are printed in whole seconds, so round the end up to cover the whole period.
        let to = format::timestamp(self.at + TimeDelta::seconds(1));
        format!(
            "messages that were delivered again between {from} and {to} may have been processed \
             twice"
        )
    }
}

/// Prefixes a summary with its inboxes: `orders: inserts fail`, or `3 inboxes: inserts fail`.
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
