//! Records the problems that the observer sees, and writes each event as one line of the log.
//!
//! Problems are logged at once, because the database may be their cause. Other events are logged
//! from the history, so the log also has the commands that were given elsewhere.

use std::collections::{HashSet, VecDeque};

use chrono::{DateTime, Utc};

use crate::{
    clock,
    health::Snapshot,
    history::{Change, Findings},
    inbox::Scope,
    postgres::{
        DbError, Session, Store,
        store::{
            events::{Event, EventKind, Level},
            problems::OpenProblem,
        },
    },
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

macro_rules! log_at {
    ($level:expr, $($fields:tt)+) => {
        match $level {
            Level::Info => tracing::info!($($fields)+),
            Level::Warning => tracing::warn!($($fields)+),
            Level::Error => tracing::error!($($fields)+),
        }
    };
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
        snapshot
            .problems
            .iter_mut()
            .for_each(|problem| problem.backdate(open));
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
            if let Some(event) = event {
                let detail = Some(event.detail).filter(|detail| !detail.is_empty());
                let text = one_line(&event.description);
                log_at!(event.level, event = %event.kind, detail, "{text}");
            }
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
    ) -> Result<(), DbError> {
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
        let mut events = Store::open(session)
            .await?
            .events(None, None, MAX_NEW_EVENTS)
            .await?;
        let new = events.iter().rev().filter(|event| self.is_new(event));
        new.for_each(log);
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
    let Event {
        kind,
        level,
        actor,
        reason,
        detail,
        run,
        ..
    } = event;
    if !matches!(kind, EventKind::ProblemBegan | EventKind::ProblemEnded) {
        let text = one_line(&event.description);
        log_at!(level, event = %kind, actor, reason, detail, run, "{text}");
    }
}

/// The key of a message can have line breaks.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}
