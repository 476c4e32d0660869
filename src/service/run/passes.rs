//! One maintenance run: lock, read, plan, apply, record. A failed step does not stop unrelated
//! steps, and repeating a successful run changes nothing.

use std::time::Instant;

use chrono::{DateTime, Utc};

use super::{Context, apply_settings, backoff, control_schema, record};
use crate::service::{
    error::{ErrorKind, Result},
    inbox::Settings,
    inspect::Inbox,
    plan::{self, Phase, Step},
    postgres::{
        Event, History, RunRecord, Session, StepRecord, Store, advisory_locks, catalog, steps,
        store::{self, runs::StepOutcome},
    },
};

/// A run plans again after its steps, because one step can make another necessary. For example, a
/// repaired guard needs a new filter.
const MAX_PASSES: u32 = 6;

/// What has started a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartedBy {
    /// The service has found urgent work outside its schedule. The run freezes and removes nothing.
    Service,
    Schedule,
    /// The run also retries failed steps whose backoff has not ended.
    Operator,
    /// As for an operator, after a command that changes no policy. The run stores no settings.
    Repair,
}

/// A maintenance run that has its row in `inboxd.runs`. [`Run::finish`] does the work.
pub(crate) struct Run {
    pub(crate) id: i64,
    context: Context,
    session: Session,
    steps: Vec<StepRecord>,
    started_by: StartedBy,
    done: Vec<(Step, History)>,
    steps_of_last_run: Vec<StepRecord>,
}

/// Applies the steps that are due, for all inboxes in the scope.
pub(crate) async fn run(context: &Context) -> Result<RunRecord> {
    Run::begin(context, StartedBy::Operator)
        .await?
        .finish()
        .await
}

/// Applies the steps that are due as [`run`] does, but stores none of this process's settings.
pub(crate) async fn run_after_repair(context: &Context) -> Result<RunRecord> {
    Run::begin(context, StartedBy::Repair).await?.finish().await
}

impl Run {
    pub(crate) async fn begin(context: &Context, started_by: StartedBy) -> Result<Self> {
        let mut session = context.database.connect().await?;
        control_schema::restore(&mut session, &context.stop).await?;
        Ok(Self {
            id: Store::open(&mut session).await?.begin_run().await?,
            context: context.clone(),
            session,
            steps: Vec::new(),
            started_by,
            done: Vec::new(),
            steps_of_last_run: Vec::new(),
        })
    }

    /// Applies the due steps and records the run. A failed step is recorded, not returned as `Err`.
    pub(crate) async fn finish(mut self) -> Result<RunRecord> {
        let error = self.work().await.err();
        let recorded = async {
            if error.is_some() {
                self.session = self.context.database.connect().await?;
            }
            self.record(record::of_run(self.id, &self.done)).await?;
            let mut store = Store::open(&mut self.session).await?;
            store.finish_run(self.id, &self.steps, error.as_ref()).await
        };
        let recorded = recorded.await;
        error.map_or(recorded, Err)
    }

    async fn work(&mut self) -> Result<()> {
        if !advisory_locks::acquire_run_lock_unless(&mut self.session, &self.context.stop).await? {
            return Ok(());
        }
        let mut store = Store::open(&mut self.session).await?;
        self.steps_of_last_run = store.last_finished_run().await?.unwrap_or_default().steps;
        if self.started_by != StartedBy::Repair {
            self.apply_settings().await?;
        }
        for pass in 0..MAX_PASSES {
            let steps_before = self.steps.len();
            self.pass(pass == 0).await?;
            if self.steps.len() == steps_before {
                break;
            }
        }
        Ok(())
    }

    async fn apply_settings(&mut self) -> Result<()> {
        if self.context.scope.settings.iter().all(Settings::is_empty) {
            return Ok(());
        }
        let inboxes = self.context.observe(&mut self.session).await?.inboxes;
        let records = apply_settings::apply(&mut self.session, &self.context, &inboxes).await?;
        for record in &records {
            if record.error().is_none() {
                self.done.push((record.step.clone(), History::Policy));
            }
        }
        self.steps.extend(records);
        Ok(())
    }

    /// Reads the database, plans, and applies the steps that have not already failed in this run.
    ///
    /// Only the first pass removes partitions, so a run never detaches one that it just attached.
    async fn pass(&mut self, may_remove: bool) -> Result<()> {
        let observation = self.context.observe(&mut self.session).await?;
        record::observation(&mut self.session, &self.context, &observation).await?;

        let mut due = Vec::new();
        for inbox in &observation.inboxes {
            let steps = plan::plan(inbox, observation.conditions());
            due.extend(steps.into_iter().map(|step| (inbox, step)));
        }
        due.sort_by_key(|(_, step)| step.phase);
        for (inbox, step) in due {
            let may_remove = may_remove && !apply_settings::is_pending(&self.context, inbox);
            if step.phase == Phase::Remove && !may_remove {
                continue;
            }
            let follows_failure = |earlier: &StepRecord| {
                earlier.error().is_some() && earlier.step.belongs_with(&step)
            };
            if self.context.stop.is_cancelled() || self.steps.iter().any(follows_failure) {
                continue;
            }
            if step.phase.waits_for_schedule() && self.started_by == StartedBy::Service {
                // Repeat the last failure, so that its warning lasts until the next attempt.
                let last = self
                    .steps_of_last_run
                    .iter()
                    .find(|last| follows_failure(last));
                self.steps.extend(last.cloned());
                continue;
            }
            let record = self.take(step, inbox, observation.now).await?;
            self.steps.push(record);
        }
        Ok(())
    }

    /// Applies a step. A step in backoff returns its last failure, so health checks report it.
    async fn take(&mut self, step: Step, inbox: &Inbox, now: DateTime<Utc>) -> Result<StepRecord> {
        let postponed = backoff::postponed(&step, &self.steps_of_last_run, now);
        let is_manual = matches!(self.started_by, StartedBy::Operator | StartedBy::Repair);
        if let Some(record) = postponed
            && !is_manual
        {
            return Ok(record.clone());
        }
        let (start, kind) = (Instant::now(), steps::kind(&step.action, inbox));
        let (outcome, retry) = match steps::apply(&mut self.session, &step.action, inbox).await {
            Ok(()) => {
                tracing::debug!(reason = step.reason, "{step}");
                self.record(record::of_step(&step, kind.history)).await?;
                self.done.push((step.clone(), kind.history));
                (StepOutcome::Done, None)
            }
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error.context(step)),
            Err(error) if error.kind == ErrorKind::UnfinishedWork => {
                (StepOutcome::Kept(error), None)
            }
            Err(error) => {
                tracing::debug!(%error, "could not {step}");
                let now = catalog::server_state(&mut self.session).await?.now;
                let last_run = &self.steps_of_last_run;
                let retry =
                    backoff::after_failure(&step, &kind, &error, start.elapsed(), last_run, now);
                (StepOutcome::Failed(error), retry)
            }
        };
        Ok(StepRecord {
            step,
            outcome,
            retry,
        })
    }

    async fn record(&mut self, event: Option<Event>) -> Result<()> {
        let Some(event) = event else { return Ok(()) };
        let event = Event {
            run: Some(self.id),
            ..event.by(&self.context.audit)
        };
        store::write(&mut self.session, vec![event.insert()]).await
    }
}
