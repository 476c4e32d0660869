//! One run: observe, plan, apply, record. A step that fails stops no other, and running twice changes nothing.

use chrono::{DateTime, TimeDelta, Utc};
use serde::{Deserialize, Serialize};
use sqlx::{PgConnection, postgres::PgConnectOptions};
use tokio_util::sync::CancellationToken;

use super::apply::{Outcome, apply};
use crate::{
    clock,
    inbox::{InboxState, Maintenance, Policy},
    plan::{Action, Step, plan},
    postgres::{self, DbError, Pause},
};

/// While the clocks of host and database differ by more, nothing is removed.
const CLOCK_TOLERANCE: TimeDelta = TimeDelta::minutes(5);

/// What a run did.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Its number in the history.
    pub(crate) id: i64,
    /// When it started, by the database's clock.
    pub(crate) started_at: DateTime<Utc>,
    /// The steps in their order, each with its outcome.
    pub(crate) steps: Vec<StepReport>,
    /// The pause that kept it from doing anything.
    pub(crate) paused: Option<Pause>,
}

/// A step and what became of it.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(crate) struct StepReport {
    /// The step.
    #[serde(flatten)]
    pub(crate) step: Step,
    /// What became of it.
    pub(crate) outcome: Outcome,
}

/// The inboxes, and what a run would do now.
pub(crate) struct Observed {
    /// The database's clock.
    pub(crate) now: DateTime<Utc>,
    /// The difference between the clocks of database and host, if it is too large to remove anything.
    pub(crate) clock_difference: Option<TimeDelta>,
    /// The state of each inbox, in the order of the policies.
    pub(crate) inboxes: Vec<InboxState>,
}

/// Reads everything that a plan needs.
///
/// # Errors
/// If the control schema does not exist, or the server does not answer.
pub(crate) async fn observe(
    connection: &mut PgConnection,
    policies: &[Policy],
) -> Result<Observed, DbError> {
    let now = postgres::now(connection).await?;
    let difference = now - clock::now();
    Ok(Observed {
        now,
        clock_difference: (difference.abs() > CLOCK_TOLERANCE).then_some(difference),
        inboxes: postgres::read_inboxes(connection, policies).await?,
    })
}

impl Observed {
    /// The steps for all inboxes: missing partitions first, then days to open again, then removals, then filters.
    pub(crate) fn plan(&self, policies: &[Policy]) -> Vec<Step> {
        let mut steps: Vec<Step> = self
            .inboxes
            .iter()
            .zip(policies)
            .filter(|(state, _)| state.parent.is_some())
            .flat_map(|(state, policy)| {
                plan(state, policy, self.now, self.clock_difference.is_none())
            })
            .collect();
        steps.sort_by_key(|step| match step.action {
            Action::Attach | Action::Create => 0,
            Action::Reopen => 1,
            Action::Finalize | Action::Detach | Action::Drop | Action::Release => 2,
            Action::Filter => 3,
        });
        steps
    }
}

/// A run that is recorded and has yet to do its work.
pub(crate) struct Run {
    connection: PgConnection,
    id: i64,
}

/// Does what is due for all inboxes. It waits for its turn if another run works on this database.
///
/// # Errors
/// If the database cannot be reached or observed. A step that fails is in the report instead.
pub(crate) async fn run(
    options: &PgConnectOptions,
    policies: &[Policy],
) -> Result<Report, DbError> {
    Run::begin(options)
        .await?
        .finish(policies, &CancellationToken::new())
        .await
}

impl Run {
    /// Records that a run begins.
    ///
    /// # Errors
    /// If the database cannot be reached, or has no control schema.
    pub(crate) async fn begin(options: &PgConnectOptions) -> Result<Self, DbError> {
        let mut connection = postgres::connect(options).await?;
        let id = postgres::begin_run(&mut connection).await?;
        Ok(Self { connection, id })
    }

    /// Its number in the history.
    pub(crate) fn id(&self) -> i64 {
        self.id
    }

    /// Does the work, and records it. After `stop` no further step begins.
    ///
    /// # Errors
    /// As [`run`].
    pub(crate) async fn finish(
        mut self,
        policies: &[Policy],
        stop: &CancellationToken,
    ) -> Result<Report, DbError> {
        let result = work(&mut self.connection, self.id, policies, stop).await;
        let (steps, error) = match &result {
            Ok(report) => (report.steps.as_slice(), None),
            Err(error) => (&[][..], Some(error)),
        };
        let recorded = postgres::finish_run(&mut self.connection, self.id, &steps, error).await;
        let report = result?;
        recorded?;
        Ok(report)
    }
}

async fn work(
    connection: &mut PgConnection,
    id: i64,
    policies: &[Policy],
    stop: &CancellationToken,
) -> Result<Report, DbError> {
    let is_our_turn = postgres::acquire_run_lock(connection, stop).await?;
    let observed = observe(connection, policies).await?;
    let mut report = Report {
        id,
        started_at: observed.now,
        steps: Vec::new(),
        paused: postgres::read_pause(connection).await?,
    };
    if report.paused.is_some() || !is_our_turn {
        return Ok(report);
    }
    remember(connection, &observed, policies).await?;
    for step in observed.plan(policies) {
        let follows_failure = |earlier: &StepReport| {
            earlier.step.partition == step.partition && !matches!(earlier.outcome, Outcome::Done)
        };
        if stop.is_cancelled() {
            break;
        }
        if report.steps.iter().any(follows_failure) {
            continue;
        }
        let index = policies
            .iter()
            .position(|policy| policy.table == step.inbox)
            .unwrap_or_default();
        if policies[index].maintenance == Maintenance::Report {
            continue;
        }
        let outcome = apply(
            connection,
            &step,
            &observed.inboxes[index],
            &policies[index],
        )
        .await;
        match &outcome {
            Outcome::Done => tracing::info!(
                partition = step.partition,
                reason = step.reason,
                "{}",
                step.action
            ),
            Outcome::Failed(error) => {
                tracing::debug!(partition = step.partition, %error, "{} failed", step.action)
            }
        }
        report.steps.push(StepReport { step, outcome });
    }
    if !report.steps.is_empty() {
        // The steps are recorded even if this fails. The next run looks again.
        let remembered = match observe(connection, policies).await {
            Ok(observed) => remember(connection, &observed, policies).await,
            Err(error) => Err(error),
        };
        if let Err(error) = remembered {
            tracing::warn!(%error, "could not record the partitions");
        }
    }
    Ok(report)
}

async fn remember(
    connection: &mut PgConnection,
    observed: &Observed,
    policies: &[Policy],
) -> Result<(), DbError> {
    // A wrong clock must not count towards a removal delay.
    if observed.clock_difference.is_some() {
        return Ok(());
    }
    for (state, policy) in observed.inboxes.iter().zip(policies) {
        postgres::remember(connection, state, policy, observed.now).await?;
    }
    Ok(())
}
