//! One maintenance run: lock, read, plan, apply, record. A failed step does not stop unrelated
//! steps, and repeating a successful run changes nothing.
//!
//! A run begins in a short turn on its server. If it needs a long turn and none is free, it does
//! its other steps, disconnects, and goes on once it has one. It also disconnects while it waits
//! for the standbys.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};
use tokio::time::timeout;

use super::{
    Context, Observation, apply_settings, backoff, control_schema,
    journal::{Journal, error_unless_unreachable},
    record,
    standbys::{self, Decision, Standbys},
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Inbox, Settings},
    plan::{self, Action, Phase, Step},
    postgres::{
        History, Properties, RunRecord, Session, StepRecord, Store, TurnLength, advisory_locks,
        catalog, steps,
        store::runs::{Retry, StepOutcome},
    },
};

/// A run plans again after its steps, because one step can make another necessary. For example, a
/// repaired guard needs a new filter.
const MAX_PASSES: u32 = 6;

/// A run that has waited this long for a long turn takes a short one, in case a repair is due.
const LONG_TURN_WAIT: Duration = Duration::from_secs(60);

/// What has started a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartedBy {
    /// The service has found urgent work outside its schedule. The run freezes and removes no day.
    Service,
    Schedule,
    /// The run also retries failed steps whose backoff has not ended.
    Operator,
    /// As for an operator, after a command that changes no policy. The run stores no settings,
    /// and does not wait for a standby.
    Repair,
}

impl StartedBy {
    /// Whether a person has asked for the run, so that it ignores the backoff of failed steps.
    fn is_manual(self) -> bool {
        matches!(self, Self::Operator | Self::Repair)
    }

    /// Whether the run may spend time on waiting for the standbys.
    fn may_wait(self) -> bool {
        matches!(self, Self::Schedule | Self::Operator)
    }
}

/// A maintenance run that has begun. [`Run::finish`] does the work.
pub(crate) struct Run {
    journal: Journal,
    context: Context,
    session: Session,
    started_by: StartedBy,
    /// Each step of this run so far, with its outcome.
    steps: Vec<StepRecord>,
    steps_of_last_run: Vec<StepRecord>,
    /// Whether some work was put off in this turn, because no long turn was free.
    needs_long_turn: bool,
    standbys: Standbys,
    /// Why the last observation could not be stored. The run goes on, and ends with this error.
    store_error: Option<Error>,
    show_progress: fn(&str),
}

/// Stores the configured settings and applies the steps that are due, for all inboxes in the scope.
pub(crate) async fn run(context: &Context) -> Result<RunRecord> {
    let session = context.database.connect().await?;
    let run = Run::begin(context, session, StartedBy::Operator).await?;
    fail_with_its_error(run.finish().await?)
}

/// Applies the steps that are due as [`run`] does, but stores none of this process's settings.
/// `show_progress` gets a line before each step of a filter's rebuild.
pub(crate) async fn run_after_repair(
    context: &Context,
    show_progress: fn(&str),
) -> Result<RunRecord> {
    let session = context.database.connect().await?;
    let mut run = Run::begin(context, session, StartedBy::Repair).await?;
    run.show_progress = show_progress;
    fail_with_its_error(run.finish().await?)
}

fn fail_with_its_error(mut record: RunRecord) -> Result<RunRecord> {
    match record.error.take() {
        Some(error) => Err(error),
        None => Ok(record),
    }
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
            started_by,
            steps_of_last_run: Vec::new(),
            needs_long_turn: false,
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
    pub(crate) async fn finish(mut self) -> Result<RunRecord> {
        let worked = self.work_in_turns().await;
        merge_filter_builds(&mut self.steps);
        let Err(error) = worked else {
            let error = self.store_error;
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

    /// Does the run's work, and continues in further turns while some of it has been put off.
    async fn work_in_turns(&mut self) -> Result<()> {
        self.work_in_turn().await?;
        while (self.needs_long_turn || self.standbys.is_wait_due())
            && !self.context.stop.is_cancelled()
        {
            self.wait_for_next_turn().await?;
            self.work_in_turn().await?;
        }
        Ok(())
    }

    /// Gives up the connection and the run lock, waits for a long turn or for the standbys, and
    /// connects again.
    async fn wait_for_next_turn(&mut self) -> Result<()> {
        self.session.close();
        let Context { database, stop, .. } = &self.context;

        let mut long_turn = None;
        if self.needs_long_turn {
            let wait = timeout(LONG_TURN_WAIT, database.wait_for_turn(TurnLength::Long));
            long_turn = stop
                .run_until_cancelled(wait)
                .await
                .and_then(|turn| turn.ok());
        } else if let Some(waited) = stop.run_until_cancelled(self.standbys.wait(database)).await {
            waited?;
        }
        self.needs_long_turn = false;

        // After the timeout a repair may be due. After a stop, the run must record its end.
        let turn = match long_turn {
            Some(turn) => turn?,
            None => database.wait_for_turn(TurnLength::Short).await?,
        };
        self.session = database.connect_with_turn(turn).await?;
        Ok(())
    }

    /// Tries to take a long turn, which a scan or a long wait needs, and returns whether the run
    /// has one. After one refusal it stops trying until the next turn. Otherwise the run could put
    /// off a detach, and then try the drop that follows it.
    fn try_long_turn(&mut self) -> bool {
        if !self.needs_long_turn && !self.session.try_long_turn() {
            self.needs_long_turn = true;
        }
        !self.needs_long_turn
    }

    /// Takes the run lock, and returns whether it did. Waiting for another run needs a long turn.
    async fn acquire_run_lock(&mut self) -> Result<bool> {
        if advisory_locks::try_run_lock(&mut self.session).await? {
            return Ok(true);
        }
        if !self.try_long_turn() {
            return Ok(false);
        }
        advisory_locks::acquire_run_lock_unless(&mut self.session, &self.context.stop).await
    }

    /// Does all the work that the current turn allows. It does none if another run has the lock and
    /// this one cannot wait for it, or is stopped.
    async fn work_in_turn(&mut self) -> Result<()> {
        if !self.acquire_run_lock().await? {
            return Ok(());
        }
        let mut store = Store::open(&mut self.session).await?;
        if let Some(last_run) = store.last_finished_run().await? {
            self.steps_of_last_run = last_run.steps;
        }
        // A cheap failure of an earlier turn is tried again, as it would be by a new run.
        self.steps.retain(|record| !is_cheap_failure(record));

        if self.started_by != StartedBy::Repair {
            self.apply_settings().await?;
        }
        let observation = self.make_passes().await?;
        if self.needs_long_turn || self.context.stop.is_cancelled() {
            return Ok(());
        }
        self.account_for_removals(&observation).await
    }

    /// Makes passes until one has nothing to do, but at most [`MAX_PASSES`]. Returns the
    /// observation from which the last pass was planned.
    ///
    /// A rebuild of a filter takes one pass for each segment, so that more urgent steps can come
    /// in between. Those passes do not count, because each brings the rebuild closer to its end.
    async fn make_passes(&mut self) -> Result<Observation> {
        let mut passes_left = MAX_PASSES;
        loop {
            let observation = self.context.observe(&mut self.session).await?;
            let stored = record::store_observation(&mut self.session, &self.context, &observation);
            self.store_error = error_unless_unreachable(stored.await)?;

            let steps_before = self.steps.len();
            self.make_pass(&observation).await?;
            let new_steps = &self.steps[steps_before..];
            if !only_builds_filters(new_steps) {
                passes_left -= 1;
            }
            if new_steps.is_empty() || passes_left == 0 {
                return Ok(observation);
            }
        }
    }

    /// Stores the configured settings that are still pending, and records each change or failure as
    /// a step of this run.
    async fn apply_settings(&mut self) -> Result<()> {
        if self.context.scope.settings.iter().all(Settings::is_empty) {
            return Ok(());
        }
        let inboxes = self.context.observe(&mut self.session).await?.inboxes;
        let records = apply_settings::apply(&mut self.session, &self.context, &inboxes).await?;
        for record in &records {
            if record.error().is_none() {
                self.journal.note_success(&record.step, History::Policy);
            }
        }
        self.steps.extend(records);
        Ok(())
    }

    /// Plans, and applies each step that is due, except for these:
    ///
    /// 1. A step that belongs to a change which has already failed in this run.
    /// 2. A step that waits for the schedule, in a run that the service has started outside it.
    /// 3. A removal that has to wait for a standby, or of a table that this run has attached.
    /// 4. A count or a freeze after a step of a filter, whose next step would be more urgent.
    /// 5. Any step but a removal, if it could end an exposure whose count is not stored as due.
    /// 6. A step that can take long, until the run has a long turn.
    async fn make_pass(&mut self, observation: &Observation) -> Result<()> {
        let mut has_built_filter = false;
        for (inbox, step) in due_steps(observation) {
            if self.context.stop.is_cancelled() {
                break;
            }
            if find_failure(&self.steps, &step).is_some() {
                continue;
            }
            if step.phase.waits_for_schedule() && self.started_by == StartedBy::Service {
                self.carry_over_last_failure(&step);
                continue;
            }
            if step.phase.removes() && !self.may_remove(&step, inbox, observation) {
                continue;
            }
            if step.phase > Phase::RemoveFilter && has_built_filter {
                continue;
            }
            let is_count_unstored = self.store_error.is_some() && self.context.is_uncounted(inbox);
            if is_count_unstored && !step.phase.removes() {
                continue;
            }
            if can_take_long(&step, inbox) && !self.try_long_turn() {
                continue;
            }
            let record = self.apply_step(step, inbox, observation.now).await?;
            has_built_filter |= is_filter_build(&record.step) && record.error().is_none();
            self.steps.push(record);
        }
        Ok(())
    }

    fn may_remove(&self, removal: &Step, inbox: &Inbox, observation: &Observation) -> bool {
        if self.journal.has_attached_table_of(removal) {
            return false;
        }
        match self.standbys.decide(observation, inbox) {
            Decision::Remove => true,
            Decision::Wait | Decision::Postpone => false,
            Decision::Force => {
                tracing::warn!(
                    "{removal}: this step cannot be postponed any longer, and proceeds although a \
                     standby is busy. When the standby replays the step's exclusive lock, it may \
                     cancel a query or a dump"
                );
                true
            }
        }
    }

    /// Deals with the removals that the passes have left because of a standby. The run either waits
    /// for the standbys now, when no other step has to wait with it, or records the postponement.
    async fn account_for_removals(&mut self, observation: &Observation) -> Result<()> {
        let mut removals = due_steps(observation);
        removals
            .retain(|(_, step)| step.phase.removes() && !self.journal.has_attached_table_of(step));

        // The inboxes whose time of waiting keeps counting after this run.
        let mut waiting = HashSet::new();
        for (inbox, step) in removals {
            let error = find_failure(&self.steps, &step).and_then(StepRecord::error);
            let has_met_lock = error.is_some_and(|error| error.kind == ErrorKind::Busy);
            match self.standbys.decide(observation, inbox) {
                Decision::Wait if !self.started_by.may_wait() => {
                    self.carry_over_last_failure(&step);
                }
                Decision::Wait if error.is_none() => self.standbys.plan_wait(observation),
                Decision::Postpone => {
                    waiting.insert(inbox.stored.id);
                    self.record_postponed(step);
                }
                // The next run tries again at once, and not after another whole postponement.
                Decision::Force if has_met_lock => {
                    waiting.insert(inbox.stored.id);
                }
                Decision::Wait | Decision::Force | Decision::Remove => {}
            }
        }

        if self.standbys.is_wait_due() || !self.started_by.may_wait() {
            return Ok(());
        }
        standbys::store_postponements(&mut self.session, observation, &waiting).await
    }

    /// Records a removal as postponed. An earlier failure is recorded instead if there is one, so
    /// that the postponement does not hide it.
    fn record_postponed(&mut self, step: Step) {
        self.carry_over_last_failure(&step);
        if find_failure(&self.steps, &step).is_none() {
            self.steps.push(StepRecord {
                step,
                outcome: StepOutcome::Postponed,
                retry: None,
            });
        }
    }

    /// Records the last run's failure of a step that this run does not try, so that its warning
    /// lasts until the next attempt.
    fn carry_over_last_failure(&mut self, step: &Step) {
        if find_failure(&self.steps, step).is_none()
            && let Some(failure) = find_failure(&self.steps_of_last_run, step)
        {
            self.steps.push(failure.clone());
        }
    }

    /// Applies a step. For a step in backoff, it returns the last failure instead, so that health
    /// checks keep reporting it. A failure of the step is in the returned record. `Err` means that
    /// the database is unreachable, and ends the run.
    async fn apply_step(
        &mut self,
        step: Step,
        inbox: &Inbox,
        now: DateTime<Utc>,
    ) -> Result<StepRecord> {
        if !self.started_by.is_manual()
            && let Some(record) = backoff::failure_in_backoff(&step, &self.steps_of_last_run, now)
        {
            return Ok(record.clone());
        }

        if is_filter_build(&step)
            && let Some(progress) = inbox.filter_progress()
        {
            (self.show_progress)(&format!("{}: {progress}", inbox.name()));
        }

        let properties = steps::properties(&step.action, inbox);
        let start = Instant::now();
        let mut retry = None;
        let outcome = match steps::apply(&mut self.session, &step.action, inbox).await {
            Ok(()) => {
                tracing::debug!(reason = step.reason, "{step}");
                self.journal
                    .record_success(&mut self.session, &step, properties.history)
                    .await?;
                StepOutcome::Done
            }
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error.context(step)),
            Err(error) if error.kind == ErrorKind::UnfinishedWork => StepOutcome::Kept(error),
            Err(error) => {
                tracing::debug!(%error, "could not {step}");
                retry = self
                    .retry_after_failure(&step, &properties, &error, start.elapsed())
                    .await?;
                StepOutcome::Failed(error)
            }
        };
        Ok(StepRecord {
            step,
            outcome,
            retry,
        })
    }

    /// When a later run may try a failed step again. `None` if the next run may.
    async fn retry_after_failure(
        &mut self,
        step: &Step,
        properties: &Properties,
        error: &Error,
        took: Duration,
    ) -> Result<Option<Retry>> {
        let now = catalog::server_state(&mut self.session).await?.now;
        let last_run = &self.steps_of_last_run;
        let retry = backoff::retry_after_failure(step, properties, error, took, last_run, now);
        Ok(retry)
    }
}

/// Plans all inboxes, and returns each step with its inbox, the most urgent step first.
fn due_steps(observation: &Observation) -> Vec<(&Inbox, Step)> {
    let mut due = Vec::new();
    for inbox in &observation.inboxes {
        for step in plan::plan(inbox, observation.conditions()) {
            due.push((inbox, step));
        }
    }
    due.sort_by_key(|(_, step)| step.phase);
    due
}

/// Writes a run's progress to the log, where no operator waits for it.
pub(crate) fn log_progress(line: &str) {
    tracing::info!("{line}");
}

fn is_filter_build(step: &Step) -> bool {
    matches!(step.action, Action::Close { .. })
}

/// Whether the steps of a pass did nothing but build filters and remove the replaced ones.
fn only_builds_filters(records: &[StepRecord]) -> bool {
    records
        .iter()
        .all(|record| is_filter_build(&record.step) || record.step.phase == Phase::RemoveFilter)
}

/// Leaves one record for all steps of a filter's build: the last, which has the outcome.
fn merge_filter_builds(records: &mut Vec<StepRecord>) {
    let mut merged: Vec<StepRecord> = Vec::new();
    for record in records.drain(..) {
        if is_filter_build(&record.step) {
            merged.retain(|earlier| earlier.step != record.step);
        }
        merged.push(record);
    }
    *records = merged;
}

/// Whether a step needs a long turn. A removal can scan for `keep_while`.
fn can_take_long(step: &Step, inbox: &Inbox) -> bool {
    step.phase == Phase::Remove || steps::properties(&step.action, inbox).reads_whole_days
}

/// Whether a step has failed without a backoff, so that it may be tried again at once.
fn is_cheap_failure(record: &StepRecord) -> bool {
    record.error().is_some() && record.retry.is_none()
}

/// Finds a failed step of the same change, such as the detach before a drop.
fn find_failure<'a>(records: &'a [StepRecord], step: &Step) -> Option<&'a StepRecord> {
    records
        .iter()
        .find(|record| record.error().is_some() && record.step.belongs_with(step))
}
