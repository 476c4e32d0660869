//! Writes the start and end of each problem to the history, and each history event to the log.
//!
//! Problems are logged at once, because the database may be down. Other events are read from the
//! history table, so the log also shows commands that other processes have run.

use std::collections::{HashSet, VecDeque};

use chrono::{DateTime, Utc};

use crate::clock;
use crate::service::{
    error::Result,
    health::Snapshot,
    history::{SeenProblems, Transition},
    inbox::Scope,
    postgres::{Event, EventKind, Level, OpenProblem, Session, Store},
};

/// While the history cannot be written, this many changes of health are queued, plus the latest.
const MAX_UNRECORDED: usize = 100;

/// The maximum number of history events that are read and logged after one health check.
const MAX_NEW_EVENTS: u32 = 1_000;

pub(super) struct Recorder {
    started: DateTime<Utc>,
    /// The problems that were logged as begun and have not ended. `None` before the first check.
    open: Option<Vec<OpenProblem>>,
    unrecorded: VecDeque<SeenProblems>,
    /// The id and time of events already logged. Ids restart if the schema `inboxd` is recreated.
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

    /// Logs the problems that have begun or ended, and sets when each problem was first seen.
    /// Also queues the change for [`Recorder::flush`].
    pub(super) fn note_problems(&mut self, snapshot: &mut Snapshot) {
        let is_first_check = self.open.is_none();
        let open = self.open.get_or_insert_default();
        for problem in &mut snapshot.problems {
            problem.backdate(open);
        }

        let all_inboxes = Scope::default();
        let problems = snapshot.seen_problems(all_inboxes);
        let changes = problems.changes(open);
        // Write only when this process's own problems change. Two inboxd processes may disagree,
        // for example about the clock, and would otherwise close and reopen a problem for ever.
        if is_first_check || !changes.is_empty() {
            // A full queue loses its last entry, so the oldest changes and the current state stay.
            self.unrecorded.truncate(MAX_UNRECORDED);
            self.unrecorded.push_back(problems);
        }

        for change in changes {
            if let Some(event) = &change.event {
                log_event(event);
            }
            match change.transition {
                Transition::Began => open.extend(change.rows),
                Transition::Ended => {
                    open.retain(|known| change.rows.iter().all(|ended| ended.key != known.key));
                }
            }
        }
    }

    /// Writes queued changes to the history, logs new events, and updates the snapshot's events.
    pub(super) async fn flush(
        &mut self,
        session: &mut Session,
        snapshot: &mut Snapshot,
    ) -> Result<()> {
        let may_have_new_events = !self.unrecorded.is_empty()
            || self.seen.is_none()
            || snapshot.events.iter().any(|event| self.is_new(event));
        if !may_have_new_events {
            return Ok(());
        }

        let mut store = Store::open(session).await?;
        while let Some(problems) = self.unrecorded.front() {
            problems.record(&mut store).await?;
            self.unrecorded.pop_front();
        }

        let mut events = store.latest_events(MAX_NEW_EVENTS).await?;
        self.log_new_events(&events);

        events.truncate(Snapshot::EVENTS.into());
        snapshot.events = events;
        Ok(())
    }

    /// Logs each event once, the oldest first. Skips the problems, which
    /// [`Recorder::note_problems`] has already logged.
    fn log_new_events(&mut self, newest_first: &[Event]) {
        for event in newest_first.iter().rev() {
            let is_problem = matches!(
                event.kind,
                EventKind::ProblemBegan | EventKind::ProblemEnded
            );
            if self.is_new(event) && !is_problem {
                log_event(event);
            }
        }

        let seen = newest_first.iter().map(|event| (event.id, event.at));
        self.seen = Some(seen.collect());
    }

    /// Whether the event was not among those read last. Before the first read, only events since
    /// startup are new, so that a restart does not log the history again.
    fn is_new(&self, event: &Event) -> bool {
        match &self.seen {
            Some(seen) => !seen.contains(&(event.id, event.at)),
            None => event.at >= self.started,
        }
    }
}

fn log_event(event: &Event) {
    let Event {
        kind,
        actor,
        reason,
        detail,
        run,
        ..
    } = event;
    let text = &event.description;

    match event.level {
        Level::Info => tracing::info!(event = %kind, actor, reason, detail, run, "{text}"),
        Level::Warning => tracing::warn!(event = %kind, actor, reason, detail, run, "{text}"),
        Level::Error => tracing::error!(event = %kind, actor, reason, detail, run, "{text}"),
    }
}
