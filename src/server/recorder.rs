//! Records the problems that the observer sees, and writes each event as one line of the log.
//!
//! Problems are logged at once, because the database may be their cause. Other events are logged
//! from the history, so the log also has the commands that were given elsewhere.

use std::collections::{HashSet, VecDeque};

use chrono::{DateTime, Utc};

use crate::{
    clock,
    error::Result,
    health::Snapshot,
    history::{Change, Findings},
    inbox::Scope,
    postgres::{Event, EventKind, Level, OpenProblem, Session, Store},
};

/// The number of changes that are kept in memory while the database accepts no writes.
const MAX_UNRECORDED: usize = 100;

/// The events that are logged after one check, at most.
const MAX_NEW_EVENTS: u32 = 1_000;

pub(super) struct Recorder {
    started: DateTime<Utc>,
    /// The problems whose beginning is logged. `None` before the first check.
    open: Option<Vec<OpenProblem>>,
    unrecorded: VecDeque<Findings>,
    /// The latest events. Ids alone would not do, because a new control schema repeats them.
    seen: Option<HashSet<(i64, DateTime<Utc>)>>,
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            started: clock::now(),
            open: None,
            unrecorded: VecDeque::new(),
            seen: None,
        }
    }

    /// Dates the problems of a snapshot, and logs those that have begun or ended.
    pub(super) fn note(&mut self, snapshot: &mut Snapshot) {
        let is_first = self.open.is_none();
        let open = self.open.get_or_insert_default();
        for problem in &mut snapshot.problems {
            problem.backdate(open);
        }
        let findings = snapshot.findings(Scope::default());
        let changes = findings.changes(open);
        // Replicas may disagree, for example about the clock. If each wrote after every check, they
        // would end and begin the problem for ever. So each writes only when its own view changes.
        if is_first || !changes.is_empty() {
            self.unrecorded.truncate(MAX_UNRECORDED);
            self.unrecorded.push_back(findings);
        }
        for Change {
            has_begun,
            rows,
            event,
        } in changes
        {
            event.iter().for_each(log);
            if has_begun {
                open.extend(rows);
            } else {
                open.retain(|known| rows.iter().all(|row| row.key != known.key));
            }
        }
    }

    /// Stores what was noted, and logs the new events. The snapshot gets the latest ones.
    pub(super) async fn flush(
        &mut self,
        session: &mut Session,
        snapshot: &mut Snapshot,
    ) -> Result<()> {
        let has_news = !self.unrecorded.is_empty()
            || self.seen.is_none()
            || snapshot.events.iter().any(|event| self.is_new(event));
        while let Some(findings) = self.unrecorded.front() {
            findings.record(session).await?;
            self.unrecorded.pop_front();
        }
        if !has_news {
            return Ok(());
        }
        let mut store = Store::open(session).await?;
        let mut events = store.events(None, None, MAX_NEW_EVENTS).await?;
        let is_problem = |kind| matches!(kind, EventKind::ProblemBegan | EventKind::ProblemEnded);
        let new = events.iter().rev().filter(|event| self.is_new(event));
        new.filter(|event| !is_problem(event.kind)).for_each(log);
        self.seen = Some(events.iter().map(|event| (event.id, event.at)).collect());
        events.truncate(Snapshot::EVENTS.into());
        snapshot.events = events;
        Ok(())
    }

    fn is_new(&self, event: &Event) -> bool {
        match &self.seen {
            Some(seen) => !seen.contains(&(event.id, event.at)),
            None => event.at >= self.started,
        }
    }
}

fn log(event: &Event) {
    let (actor, reason, detail, run) = (&event.actor, &event.reason, &event.detail, event.run);
    // The key of a message can have line breaks.
    let (kind, text) = (event.kind, event.description.replace(char::is_control, " "));
    match event.level {
        Level::Info => tracing::info!(event = %kind, actor, reason, detail, run, "{text}"),
        Level::Warning => tracing::warn!(event = %kind, actor, reason, detail, run, "{text}"),
        Level::Error => tracing::error!(event = %kind, actor, reason, detail, run, "{text}"),
    }
}
