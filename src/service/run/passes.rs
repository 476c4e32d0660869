//! One maintenance run: lock, read, plan, apply, record. A failed step does not stop unrelated
//! steps, and repeating a successful run changes nothing.
//!
//! A run begins in a short connection slot on its server. If it needs a long slot and none is free,
//! it does its other steps, disconnects, and continues once it has one. It also disconnects while
//! it waits for the standbys.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use tokio::time::timeout;
use uuid::Uuid;

use super::{
    Context, Observation, apply_settings, backoff, control_schema,
    failed_tests::test_and_record,
    journal::{Journal, error_unless_unreachable},
    order, record,
    rules::{self, Decision, Reason, Situation, StartedBy, find_failure},
    standbys::{self, Standbys},
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Inbox, Partition, QualifiedName},
    plan::{self, Action, Phase, RemovalAttempt, Step},
    postgres::{
        History, RunRecord, Session, SlotLength, StepRecord, Store, advisory_locks, catalog,
        run_lock, steps,
        store::{self, partitions, runs::StepOutcome},
        test_insert::may_test,
    },
};

/// A run plans again after its steps, because one step can make another necessary. For example, a
/// repaired guard needs a new filter.
const MAX_PASSES: u32 = 6;

/// A run that has waited this long for a long slot takes a short one, in case a repair is due.
const LONG_SLOT_WAIT: Duration = Duration::from_secs(60);

const NOT_TRIED: &str = "this step was not tried, because consumers have already been blocked \
    while another step waited for a lock in vain";

/// What a pass has done, and what it has left.
#[derive(Default)]
struct Pass {
    has_tried_filter_build: bool,
    has_built_filter: bool,
    /// The removal of a replaced filter does not count, because it makes no further step due.
    has_tried_other_steps: bool,
    /// Whether it has left a removal because the run has to wait for the standbys first.
    needs_standbys: bool,
    /// Whether it has left a removal that the operator has not listed.
    has_unconfirmed_removal: bool,
}

/// A maintenance run that has begun. [`Run::finish`] does the work.
pub(crate) struct Run {
    journal: Journal,
    context: Context,
    session: Session,
    started_by: StartedBy,
    /// The only partitions that the run may remove. `None` if it may remove all that are due.
    pub(crate) remove_only: Option<Vec<QualifiedName>>,
    /// Each step of this run so far, with its outcome.
    steps: Vec<StepRecord>,
    /// The failed steps with which this run has blocked consumers.
    blocking_failures: Vec<StepRecord>,
    steps_of_last_run: Vec<StepRecord>,
    /// Whether some work was put off in this slot, because no long slot was free.
    needs_long_slot: bool,
    standbys: Standbys,
    /// Why the last observation could not be stored. The run continues, and ends with this error.
    store_error: Option<Error>,
    show_progress: fn(&str),
}

/// A run that has ended without an error of its own.
pub(crate) struct FinishedRun {
    pub(crate) record: RunRecord,
    /// The run's session, without the run lock. A health check is much cheaper on it than on a new
    /// one, which would have to plan the catalog query again.
    pub(crate) session: Session,
}

/// Stores the configured settings and applies the steps that are due, for all inboxes in the scope.
pub(crate) async fn run(context: &Context) -> Result<FinishedRun> {
    run_to_end(context, StartedBy::Operator, log_progress).await
}

/// Applies the steps that are due as [`run`] does, but stores none of this process's settings.
/// `show_progress` gets a line before each step of a filter's rebuild.
pub(crate) async fn run_after_repair(
    context: &Context,
    show_progress: fn(&str),
) -> Result<FinishedRun> {
    run_to_end(context, StartedBy::Repair, show_progress).await
}

async fn run_to_end(
    context: &Context,
    started_by: StartedBy,
    show_progress: fn(&str),
) -> Result<FinishedRun> {
    let session = context.database.connect().await?;
    let mut run = Run::begin(context, session, started_by).await?;
    run.show_progress = show_progress;

    let mut record = run.finish().await?;
    if let Some(error) = record.error.take() {
        return Err(error);
    }
    let mut session = run.session;
    advisory_locks::release_all(&mut session).await?;
    Ok(FinishedRun { record, session })
}

impl Run {
    /// Inserts the run's row, after recreating the schema `inboxd` if it was lost. It takes no step
    /// yet.
    pub(crate) async fn begin(
        context: &Context,
        mut session: Session,
        started_by: StartedBy,
    ) -> Result<Self> {
        control_schema::restore(&mut session, &context.stop).await?;
        let journal = Journal::begin(&mut session, context.audit.clone()).await?;
        Ok(Self {
            journal,
            context: context.clone(),
            session,
            steps: Vec::new(),
            blocking_failures: Vec::new(),
            started_by,
            remove_only: None,
            steps_of_last_run: Vec::new(),
            needs_long_slot: false,
            standbys: Standbys::default(),
            store_error: None,
            show_progress: log_progress,
        })
    }

    /// The id of the run's row in `inboxd.runs`, or why that row could not be inserted yet.
    pub(crate) fn id(&self) -> Result<i64> {
        self.journal.id.clone()
    }

    /// Applies the due steps and records the run. The record has the failed steps and the run's own
    /// error. `Err` means that the run could not be recorded.
    pub(crate) async fn finish(&mut self) -> Result<RunRecord> {
        let worked = self.work_in_slots().await;
        let Err(error) = worked else {
            let error = self.store_error.take();
            return self
                .journal
                .finish(&mut self.session, &self.steps, error)
                .await;
        };

        self.record_failure(&error).await.map_err(|record_error| {
            tracing::debug!(error = %record_error, "could not record the failed maintenance run");
            error
        })
    }

    /// Records the error that ended the run. It connects again, because the error may have broken
    /// the session.
    async fn record_failure(&mut self, error: &Error) -> Result<RunRecord> {
        self.session.close();
        let mut session = self.context.database.connect().await?;
        let error = Some(error.clone());
        self.journal.finish(&mut session, &self.steps, error).await
    }

    /// Does the run's work, and continues in further slots while some of it has been put off.
    async fn work_in_slots(&mut self) -> Result<()> {
        self.work_in_slot().await?;
        while (self.needs_long_slot || self.standbys.is_wait_due())
            && !self.context.stop.is_cancelled()
        {
            self.wait_for_next_slot().await?;
            self.work_in_slot().await?;
        }
        Ok(())
    }

    /// Gives up the connection and the run lock, waits for a long slot or for the standbys, and
    /// connects again.
    async fn wait_for_next_slot(&mut self) -> Result<()> {
        self.session.close();
        let Context { database, stop, .. } = &self.context;

        let mut long_slot = None;
        if self.needs_long_slot {
            let wait = timeout(LONG_SLOT_WAIT, database.wait_for_slot(SlotLength::Long));
            long_slot = stop
                .run_until_cancelled(wait)
                .await
                .and_then(|slot| slot.ok());
        } else if let Some(waited) = stop.run_until_cancelled(self.standbys.wait(database)).await {
            waited?;
        }
        self.needs_long_slot = false;

        // After the timeout a repair may be due. After a stop, the run must record its end.
        let slot = match long_slot {
            Some(slot) => slot?,
            None => database.wait_for_slot(SlotLength::Short).await?,
        };
        self.session = database.connect_with_slot(slot).await?;
        Ok(())
    }

    /// Tries to take a long slot, which a scan or a long wait needs, and returns whether the run
    /// has one. After one refusal it stops trying until the next slot. Otherwise the run could put
    /// off a detach, and then try the drop that follows it.
    fn try_long_slot(&mut self) -> bool {
        if !self.needs_long_slot && !self.session.try_long_slot() {
            self.needs_long_slot = true;
        }
        !self.needs_long_slot
    }

    /// Takes the run lock, and returns whether it did. Waiting for another run needs a long slot.
    async fn acquire_run_lock(&mut self) -> Result<bool> {
        if run_lock::try_acquire(&mut self.session).await? {
            return Ok(true);
        }
        if !self.try_long_slot() {
            return Ok(false);
        }
        run_lock::acquire_unless(&mut self.session, &self.context.stop).await
    }

    /// Does all the work that the current slot allows. It does none if another run has the lock and
    /// this one cannot wait for it, or is stopped.
    async fn work_in_slot(&mut self) -> Result<()> {
        if !self.acquire_run_lock().await? {
            return Ok(());
        }
        let mut store = Store::open(&mut self.session).await?;
        store.convert_rows().await;
        if let Some(last_run) = store.last_finished_run().await? {
            self.steps_of_last_run = last_run.steps;
        }
        // A cheap failure of an earlier slot is tried again, as it would be by a new run.
        self.steps.retain(|record| !is_cheap_failure(record));

        if self.started_by != StartedBy::Repair {
            self.apply_settings().await?;
        }
        let (observation, last_pass) = self.make_passes().await?;
        if self.needs_long_slot || self.context.stop.is_cancelled() || !self.started_by.may_wait() {
            return Ok(());
        }

        // The run waits for the standbys only now, when no other step has to wait with it.
        if last_pass.needs_standbys {
            self.standbys.plan_wait(&observation);
            return Ok(());
        }
        // A removal that was not tried may still be stuck, or still have to wait for a standby.
        if last_pass.has_unconfirmed_removal {
            return Ok(());
        }
        self.store_stuck_removals(&observation).await?;
        let postponed = self.inboxes_with_postponed_removals(&observation);
        standbys::store_postponements(&mut self.session, &observation, &postponed).await
    }

    /// Makes passes until no further step can be due, but at most [`MAX_PASSES`]. Returns the
    /// last pass, with the observation from which it was planned.
    ///
    /// A rebuild of a large filter takes several passes, so that more urgent steps can come in
    /// between. Those passes do not count, because each brings the rebuild closer to its end.
    async fn make_passes(&mut self) -> Result<(Observation, Pass)> {
        let mut passes_left = MAX_PASSES;
        loop {
            let observation = self.repeat_failed_tests_and_observe().await?;
            let stored = record::store_observation(&mut self.session, &self.context, &observation);
            self.store_error = error_unless_unreachable(stored.await)?;

            let pass = self.make_pass(&observation).await?;
            // Only the next pass can see that the count after a restore has become due.
            let has_found_restore = observation.restored_inboxes().next().is_some();
            let needs_another = pass.has_tried_other_steps || has_found_restore;
            if needs_another {
                passes_left -= 1;
            }
            let is_idle = !needs_another && !pass.has_tried_filter_build;
            if is_idle || passes_left == 0 {
                return Ok((observation, pass));
            }
        }
    }

    /// Repeats the test inserts that have failed, so that this run can make the count or the repair
    /// that their results make due. Without the service, the next run may be a day later.
    async fn repeat_failed_tests_and_observe(&mut self) -> Result<Observation> {
        let observation = self.context.observe(&mut self.session).await?;
        let now = observation.now;
        let mut has_tested = false;
        for inbox in observation.inboxes.iter().filter(|it| it.has_failed_test) {
            if inbox.gap(now).is_none() && may_test(&self.session, inbox) {
                // The health check reports a test that fails.
                let result = test_and_record(&mut self.session, inbox, now).await;
                error_unless_unreachable(result.map(drop))?;
                has_tested = true;
            }
        }
        if has_tested {
            return self.context.observe(&mut self.session).await;
        }
        Ok(observation)
    }

    /// Stores the configured settings that are still pending, and records each change or failure as
    /// a step of this run.
    async fn apply_settings(&mut self) -> Result<()> {
        if !self.context.scope.has_settings() {
            return Ok(());
        }
        let observation = self.context.observe(&mut self.session).await?;
        let records = apply_settings::apply(&mut self.session, &self.context, &observation).await?;
        for record in &records {
            if record.error().is_none() {
                self.journal.note_success(&record.step, History::Policy);
            }
        }
        self.steps.extend(records);
        Ok(())
    }

    /// Plans, and applies each due step that [`rules::decide`] allows.
    async fn make_pass(&mut self, observation: &Observation) -> Result<Pass> {
        let mut pass = Pass::default();
        let mut due = due_steps(observation);
        due.sort_by_cached_key(|(_, step)| order::sort_key(step, &self.steps_of_last_run));
        for (inbox, step) in due {
            if self.context.stop.is_cancelled() {
                break;
            }

            let situation = self.situation(inbox, observation, &pass);
            let standbys = situation.standbys;
            match rules::decide(&step, &situation) {
                Decision::Apply => {}
                Decision::ApplyInLongTurn => {
                    if !self.try_long_slot() {
                        continue;
                    }
                }
                Decision::Skip(reason) => {
                    tracing::debug!(?reason, "did not {step}");
                    pass.needs_standbys |= matches!(reason, Reason::StandbysNotChecked);
                    pass.has_unconfirmed_removal |= matches!(reason, Reason::NotConfirmed);
                    if let Some(record) = self.record_of_skipped(step, &reason) {
                        self.record(record);
                    }
                    continue;
                }
            }

            if step.phase.removes() {
                standbys.warn_if_forced(&step);
            }
            let record = self.apply_step(step, inbox).await?;
            pass.note(&record);
            if record.has_blocked_consumers() {
                self.blocking_failures.push(record.clone());
            }
            self.record(record);
        }
        Ok(pass)
    }

    fn situation<'a>(
        &'a self,
        inbox: &'a Inbox,
        observation: &'a Observation,
        pass: &Pass,
    ) -> Situation<'a> {
        Situation {
            started_by: self.started_by,
            remove_only: self.remove_only.as_deref(),
            now: observation.now,
            inbox,
            inboxes: &observation.inboxes,
            steps_so_far: &self.steps,
            blocking_failures: &self.blocking_failures,
            steps_of_last_run: &self.steps_of_last_run,
            standbys: self.standbys.decide(observation, inbox),
            has_left_removal: pass.needs_standbys,
            has_built_filter: pass.has_built_filter,
            is_count_unstored: self.store_error.is_some() && self.context.is_uncounted(inbox),
        }
    }

    /// The record of a step that was not tried, if it needs one. The step's last failure is carried
    /// over, so that its warning lasts until the next attempt, unless this run has got further.
    fn record_of_skipped(&self, step: Step, reason: &Reason) -> Option<StepRecord> {
        let is_progress = |record: &StepRecord| {
            matches!(record.outcome, StepOutcome::Done) && record.step.belongs_with(&step)
        };
        let last_failure = find_failure(&self.steps_of_last_run, &step)
            .filter(|_| !self.steps.iter().any(is_progress))
            .cloned();
        match reason {
            Reason::LeftToScheduledRun | Reason::NotConfirmed => last_failure,
            Reason::StandbyIsBusy => last_failure.or(Some(StepRecord {
                step,
                outcome: StepOutcome::Postponed,
                retry: None,
            })),
            Reason::InBackoff(failure) => Some((*failure).clone()),
            Reason::BlockingBudgetSpent(failure) => Some(StepRecord {
                step,
                outcome: StepOutcome::Failed(Error {
                    message: NOT_TRIED.into(),
                    sqlstate: None,
                    has_blocked_consumers: false,
                    ..failure.error()?.clone()
                }),
                retry: failure.retry,
            }),
            Reason::ChangeHasFailed
            | Reason::JustFrozen
            | Reason::JustAttached
            | Reason::StandbysNotChecked
            | Reason::FilterComesFirst
            | Reason::CountNotStored => None,
        }
    }

    /// Adds a record. It replaces that of an earlier pass if the step was postponed then, or if it
    /// continues the build of a filter.
    fn record(&mut self, record: StepRecord) {
        self.steps.retain(|earlier| {
            let is_provisional =
                is_filter_build(&earlier.step) || matches!(earlier.outcome, StepOutcome::Postponed);
            !is_provisional || earlier.step != record.step
        });
        self.steps.push(record);
    }

    /// Stores which removals this run has found stuck. Only a run that may remove partitions can
    /// tell, because any other carries the failures of the last run over.
    async fn store_stuck_removals(&mut self, observation: &Observation) -> Result<()> {
        let conditions = observation.conditions();
        let mut statements = Vec::new();
        for inbox in &observation.inboxes {
            let is_postponed =
                self.standbys.decide(observation, inbox) == standbys::Decision::Postpone;
            for partition in &inbox.partitions {
                let attempt = if is_postponed {
                    RemovalAttempt::Postponed
                } else if self.has_failed_to_remove(partition) {
                    RemovalAttempt::Failed
                } else {
                    RemovalAttempt::NotFailed
                };
                let stuck = plan::stuck_after_run(partition, inbox, conditions, attempt);
                if stuck != partition.expiry.and_then(|expiry| expiry.stuck) {
                    statements.push(partitions::set_stuck_sql(inbox, &partition.name, stuck));
                }
            }
        }
        if statements.is_empty() || !conditions.records_expiry() {
            return Ok(());
        }
        store::write(&mut self.session, statements).await
    }

    fn has_failed_to_remove(&self, partition: &Partition) -> bool {
        self.steps.iter().any(|record| {
            record.step.phase == Phase::Remove
                && *record.step.table() == partition.name
                && matches!(record.outcome, StepOutcome::Failed(_))
        })
    }

    /// The inboxes whose time of waiting for a standby keeps counting after this run.
    fn inboxes_with_postponed_removals(&self, observation: &Observation) -> HashSet<Uuid> {
        let mut postponed = HashSet::new();
        for (inbox, step) in due_steps(observation) {
            let error = find_failure(&self.steps, &step).and_then(StepRecord::error);
            let decision = self.standbys.decide(observation, inbox);
            if step.phase.removes() && decision.keeps_postponement(error) {
                postponed.insert(inbox.stored.id);
            }
        }
        postponed
    }

    /// Applies a step. A failure of the step is in the returned record. `Err` means that the
    /// database is unreachable, and ends the run.
    async fn apply_step(&mut self, step: Step, inbox: &Inbox) -> Result<StepRecord> {
        if is_filter_build(&step)
            && let Some(progress) = inbox.filter_progress()
        {
            (self.show_progress)(&format!("{}: {progress}", inbox.name()));
        }

        let start = Instant::now();
        let mut retry = None;
        let outcome = match steps::apply(&mut self.session, &step.action, inbox).await {
            Ok(()) => {
                tracing::debug!(reason = step.reason, "{step}");
                let history = steps::properties(&step.action, inbox).history;
                self.journal
                    .record_success(&mut self.session, &step, history)
                    .await?;
                StepOutcome::Done
            }
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error.context(step)),
            Err(error) if error.kind == ErrorKind::UnfinishedWork => StepOutcome::Kept(error),
            Err(error) => {
                tracing::debug!(%error, "could not {step}");
                let took = start.elapsed();
                let now = catalog::server_state(&mut self.session).await?.now;
                let last_run = &self.steps_of_last_run;
                retry = backoff::retry_after_failure(&step, inbox, &error, took, last_run, now);
                if self.started_by.is_manual() || find_failure(last_run, &step).is_none() {
                    self.journal.failures_to_report.push(step.clone());
                }
                StepOutcome::Failed(error)
            }
        };
        Ok(StepRecord {
            step,
            outcome,
            retry,
        })
    }
}

impl Pass {
    /// Notes a step that was tried.
    fn note(&mut self, record: &StepRecord) {
        if is_filter_build(&record.step) {
            self.has_tried_filter_build = true;
            self.has_built_filter |= record.error().is_none();
        } else if record.step.phase != Phase::RemoveFilter {
            self.has_tried_other_steps = true;
        }
    }
}

/// Plans all inboxes, and returns each step with its inbox.
fn due_steps(observation: &Observation) -> Vec<(&Inbox, Step)> {
    let mut due = Vec::new();
    for inbox in &observation.inboxes {
        for step in plan::plan(inbox, observation.conditions()) {
            due.push((inbox, step));
        }
    }
    due
}

/// Writes a run's progress to the log, where no operator waits for it.
pub(crate) fn log_progress(line: &str) {
    tracing::info!("{line}");
}

fn is_filter_build(step: &Step) -> bool {
    matches!(step.action, Action::Close { .. })
}

/// Whether a step has failed without a backoff, so that it may be tried again at once.
fn is_cheap_failure(record: &StepRecord) -> bool {
    record.error().is_some() && record.retry.is_none()
}
