//! One run: lock, observe, plan, apply, record. A step that fails stops no other change, and a
//! second run changes nothing.

use std::time::Instant;

use chrono::{DateTime, Utc};
use tokio_util::sync::CancellationToken;

use super::{Observation, apply::apply, control_schema, history, observe, retry};
use crate::{
    inbox::Replica,
    inspect::Inbox,
    plan::{self, Action, Conditions, Phase, Step},
    postgres::{
        Database, DbError, ErrorKind, Session, Store, advisory_locks, catalog,
        store::{
            events::{self, NewEvent},
            inboxes, leases, partitions,
            runs::{RunRecord, StepOutcome, StepRecord},
        },
    },
};

/// A step can make others necessary. A repaired guard needs a new filter, and a day that was put
/// on hold during its detach must be attached again.
const MAX_PASSES: u32 = 6;

/// A run that is recorded and has yet to do its work.
pub(crate) struct Run {
    pub(crate) id: i64,
    /// Whether it leaves out the steps whose pause after a failure has not ended.
    pub(crate) is_automatic: bool,
    database: Database,
    session: Session,
    replica: Replica,
    stop: CancellationToken,
    steps: Vec<StepRecord>,
    steps_of_last_run: Vec<StepRecord>,
}

/// Does what is due for all inboxes. After `stop` no further step begins.
pub(crate) async fn run(
    database: &Database,
    replica: &Replica,
    stop: &CancellationToken,
) -> Result<RunRecord, DbError> {
    Run::begin(database, replica, stop).await?.finish().await
}

impl Run {
    pub(crate) async fn begin(
        database: &Database,
        replica: &Replica,
        stop: &CancellationToken,
    ) -> Result<Self, DbError> {
        let mut session = database.connect().await?;
        control_schema::restore_control_schema(&mut session, stop).await?;
        let id = Store::open(&mut session).await?.begin_run().await?;
        let (database, replica, stop) = (database.clone(), replica.clone(), stop.clone());
        Ok(Self {
            id,
            is_automatic: false,
            database,
            session,
            replica,
            stop,
            steps: Vec::new(),
            steps_of_last_run: Vec::new(),
        })
    }

    /// Does the work and records it. A step that fails is in the record, and is not an error.
    pub(crate) async fn finish(mut self) -> Result<RunRecord, DbError> {
        let error = self.work().await.err();
        let recorded = async {
            if error.is_some() {
                self.session = self.database.connect().await?;
            }
            self.record(history::of_run(self.id, &self.steps, &self.replica.audit))
                .await?;
            Store::open(&mut self.session)
                .await?
                .finish_run(self.id, &self.steps, error.as_ref())
                .await
        };
        let recorded = recorded.await;
        error.map_or(recorded, Err)
    }

    async fn work(&mut self) -> Result<(), DbError> {
        if !advisory_locks::acquire_run_lock(&mut self.session, &self.stop).await? {
            return Ok(());
        }
        let mut store = Store::open(&mut self.session).await?;
        self.steps_of_last_run = store
            .last_finished_run()
            .await?
            .map_or(Vec::new(), |run| run.steps);
        for pass in 0..MAX_PASSES {
            let steps_before = self.steps.len();
            self.pass(pass == 0).await?;
            if self.steps.len() == steps_before {
                break;
            }
        }
        Ok(())
    }

    /// Observes, and applies the planned steps that have not failed in this run.
    ///
    /// Only the first pass removes days, so that a run does not detach again what it has attached.
    async fn pass(&mut self, may_remove: bool) -> Result<(), DbError> {
        let observation = observe(&mut self.session, &self.replica).await?;
        self.save_state(&observation).await?;

        for (inbox, step) in due_steps(&observation, &self.replica) {
            if step.phase == Phase::Remove && !may_remove {
                continue;
            }
            let follows_failure = |earlier: &StepRecord| {
                earlier.error().is_some() && earlier.step.belongs_with(&step)
            };
            if self.stop.is_cancelled() || self.steps.iter().any(follows_failure) {
                continue;
            }
            let record = self.take(step, inbox, observation.now).await?;
            self.steps.push(record);
        }
        Ok(())
    }

    /// Applies a step. One that is postponed keeps the record of its last failure, for the verdict.
    async fn take(
        &mut self,
        step: Step,
        inbox: &Inbox,
        now: DateTime<Utc>,
    ) -> Result<StepRecord, DbError> {
        let postponed = retry::postponed(&step, &self.steps_of_last_run, now);
        if let Some(record) = postponed.filter(|_| self.is_automatic) {
            return Ok(record.clone());
        }
        let start = Instant::now();
        let (outcome, retry) = match apply(&mut self.session, &step, inbox).await {
            Ok(()) => {
                tracing::debug!(reason = step.reason, "{step}");
                self.record(history::of_step(&step, inbox, &self.replica.audit))
                    .await?;
                (StepOutcome::Done, None)
            }
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error.context(step)),
            Err(error) => {
                tracing::debug!(%error, "could not {step}");
                let now = catalog::server_state(&mut self.session).await?.now;
                let last_run = &self.steps_of_last_run;
                let retry = retry::after_failure(&step, &error, start.elapsed(), last_run, now);
                (StepOutcome::Failed(error), retry)
            }
        };
        Ok(StepRecord {
            step,
            outcome,
            retry,
        })
    }

    async fn record(&mut self, event: Option<NewEvent>) -> Result<(), DbError> {
        let Some(event) = event else { return Ok(()) };
        let event = NewEvent {
            run: Some(self.id),
            ..event
        };
        Store::open(&mut self.session)
            .await?
            .write(vec![event.insert()])
            .await
    }

    /// Updates the control schema: inboxes, leases, partitions and exposures.
    async fn save_state(&mut self, observation: &Observation) -> Result<(), DbError> {
        // For the removal delay, a wrong clock or a pause counts as a gap between two runs.
        let Conditions {
            now,
            clocks_agree,
            is_paused,
            ..
        } = observation.conditions();
        let mut statements = Vec::new();
        for inbox in &observation.inboxes {
            let is_readable = !inbox.table.has_unreadable_policy();
            statements.extend(is_readable.then(|| inboxes::save(&inbox.stored)));
            statements.extend(leases::renew(&self.replica, inbox));
            statements.extend((clocks_agree && !is_paused).then(|| partitions::save(inbox, now)));
        }
        statements.extend(history::track_exposures(observation));
        statements.extend(clocks_agree.then(events::prune));
        statements.push(leases::delete_ended());
        let tables: Vec<_> = observation
            .inboxes
            .iter()
            .map(|inbox| &inbox.table)
            .collect();
        let mut store = Store::open(&mut self.session).await?;
        store.write(statements).await?;
        store.share_with(&tables).await
    }
}

/// The steps of all inboxes, the most urgent first.
fn due_steps<'a>(observation: &'a Observation, replica: &Replica) -> Vec<(&'a Inbox, Step)> {
    let mut steps = Vec::new();
    for inbox in &observation.inboxes {
        for step in plan::plan(inbox, observation.conditions()) {
            if is_responsible(replica, inbox, &step) {
                steps.push((inbox, step));
            }
        }
    }
    steps.sort_by_key(|(_, step)| step.phase);
    steps
}

/// Whether this replica applies a step. A replica that only reports still stores its settings.
pub(crate) fn is_responsible(replica: &Replica, inbox: &Inbox, step: &Step) -> bool {
    !replica.only_reports(inbox.name(), inbox.policy())
        || (step.action == Action::StorePolicy && inbox.table.owner.is_available)
}
