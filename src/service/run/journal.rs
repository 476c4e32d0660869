//! The record that a run keeps of itself: its row in `inboxd.runs`, and its events in the history.
//!
//! A run continues if these cannot be written, because its removals may be what frees the disk. The
//! end of the run tries again.

use super::record::{self, DoneStep};
use crate::service::{
    error::{Error, ErrorKind, Result},
    plan::Step,
    postgres::{Audit, Event, History, RunRecord, Session, StepRecord, Store, store},
};

pub(super) struct Journal {
    /// The id of the run's row, or why that row could not be inserted.
    pub(super) id: Result<i64>,
    /// The failed steps that the run's event names. A failure that the service merely meets again
    /// is not among them, because its retries would fill the history.
    pub(super) failures_to_report: Vec<Step>,
    audit: Audit,
    done: Vec<DoneStep>,
    unwritten_events: Vec<Event>,
}

impl Journal {
    /// Inserts the run's row if it can. Fails if the run could do nothing else either.
    pub(super) async fn begin(session: &mut Session, audit: Audit) -> Result<Self> {
        let id = match Store::open(session).await?.begin_run().await {
            Err(error) if error.kind == ErrorKind::Unreachable || session.backend.is_read_only => {
                return Err(error);
            }
            id => id,
        };
        Ok(Self {
            id,
            failures_to_report: Vec::new(),
            audit,
            done: Vec::new(),
            unwritten_events: Vec::new(),
        })
    }

    /// Notes a step for the run's summary, and writes no event for it.
    pub(super) fn note_success(&mut self, step: &Step, history: History) {
        let step = step.clone();
        self.done.push(DoneStep { step, history });
    }

    /// Notes a step for the run's summary, and writes its own event if it has one. Fails only if
    /// the database is unreachable.
    pub(super) async fn record_success(
        &mut self,
        session: &mut Session,
        step: &Step,
        history: History,
    ) -> Result<()> {
        self.note_success(step, history);
        if let Some(event) = record::step_event(step, history) {
            self.unwritten_events.push(event);
            error_unless_unreachable(self.write_events(session).await)?;
        }
        Ok(())
    }

    /// Writes the run's remaining events and its row. If the events cannot be written, that becomes
    /// the run's error, unless it has one already.
    pub(super) async fn finish(
        &mut self,
        session: &mut Session,
        steps: &[StepRecord],
        error: Option<Error>,
    ) -> Result<RunRecord> {
        let recorded = async {
            let id = match self.id {
                Ok(id) => id,
                Err(_) => Store::open(session).await?.begin_run().await?,
            };
            self.id = Ok(id);

            let event = record::run_event(id, &self.done, &self.failures_to_report, steps);
            self.unwritten_events.extend(event);
            let error = error.or(self.write_events(session).await.err());
            let mut store = Store::open(session).await?;
            let record = store.finish_run(id, steps, error.as_ref()).await?;
            if let Err(error) = store.create_visibility_maps().await {
                tracing::debug!(%error, "could not vacuum inboxd's own tables");
            }
            Ok::<_, Error>(record)
        };
        let recorded = recorded.await;
        recorded.map_err(|error| match record::summarize(&self.done) {
            Some(done) => error.context(format!(
                "the maintenance run has {done}, but its result cannot be recorded"
            )),
            None => error.context("the result of the maintenance run cannot be recorded"),
        })
    }

    async fn write_events(&mut self, session: &mut Session) -> Result<()> {
        if self.unwritten_events.is_empty() {
            return Ok(());
        }
        let mut statements = Vec::new();
        for event in &self.unwritten_events {
            let mut event = event.clone().by(&self.audit);
            event.run = self.id.as_ref().ok().copied();
            statements.push(event.insert_sql());
        }
        store::write(session, statements).await?;
        self.unwritten_events.clear();
        Ok(())
    }
}

/// Returns the error of a write that the run can do without. Only a lost connection ends the run.
pub(super) fn error_unless_unreachable(written: Result<()>) -> Result<Option<Error>> {
    match written {
        Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
        written => Ok(written.err()),
    }
}
