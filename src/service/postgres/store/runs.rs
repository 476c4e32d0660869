//! `inboxd.runs`: the steps of each maintenance run. Rows are kept for 90 days, like events.

use chrono::{DateTime, Utc};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::events::HISTORY_DAYS;
use crate::service::{
    error::Error,
    format,
    inbox::Inbox,
    plan::{Action, Step},
    postgres::{Sql, sql},
};

const COLUMNS: &str = "id, started_at, finished_at, steps, error, case
    when error is not null then 'failed' when finished_at is null then 'running' else 'finished'
  end as state";

/// A maintenance run: one execution of all the maintenance that is due.
#[derive(Debug, Clone, Default, Deserialize, Serialize, ToSchema)]
pub(crate) struct RunRecord {
    pub(crate) id: i64,
    /// `running`, `finished` or `failed`. A run whose process was killed stays `running`. A run
    /// counts as `finished` even if some of its steps have failed.
    pub(crate) state: String,
    pub(crate) started_at: DateTime<Utc>,
    /// When the run ended. It is null while the run is in progress, or if its process was killed.
    pub(crate) finished_at: Option<DateTime<Utc>>,
    /// The steps, each with its outcome.
    pub(crate) steps: Vec<StepRecord>,
    /// The error that ended the run early, or that prevented it from writing some of its records.
    pub(crate) error: Option<Error>,
}

#[derive(Debug, Clone, Deserialize, Serialize, ToSchema)]
pub(crate) struct StepRecord {
    #[serde(flatten)]
    pub(crate) step: Step,
    pub(crate) outcome: StepOutcome,
    /// The retry schedule. Set only if the step failed and is too costly to retry at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry: Option<Retry>,
}

/// When the service tries a failed step again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub(crate) struct Retry {
    /// The number of attempts that have failed in a row.
    pub(crate) failures: u32,
    pub(crate) at: DateTime<Utc>,
}

#[derive(Debug, Clone, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StepOutcome {
    Done,
    /// The step failed, and a later run tries it again.
    Failed(Error),
    /// The partition was not removed, because a row matches `keep_while`. A later run checks again.
    Kept(Error),
    /// The removal was not tried, because a standby has an old snapshot. A later run checks again.
    Postponed,
}

impl RunRecord {
    /// Says in a few words how a finished run went, such as `3 steps done`.
    pub(crate) fn outcome_text(&self) -> String {
        let is_done = |record: &&StepRecord| matches!(record.outcome, StepOutcome::Done);
        let done = self.steps.iter().filter(is_done).count();
        let all = format::count(self.steps.len(), "step");
        if self.error.is_some() {
            "failed".into()
        } else if self.steps.is_empty() {
            // Work may have been due all the same: during a pause, or if another replica did it.
            "finished".into()
        } else if done == self.steps.len() {
            format!("{all} done")
        } else {
            format!("{done} of {all} done")
        }
    }

    /// What became of the change to which a step belongs, such as the removal of a partition.
    pub(crate) fn outcome_of(&self, step: &Step) -> Option<&StepOutcome> {
        let last = self.steps.iter().rfind(|it| it.step.belongs_with(step));
        last.map(|record| &record.outcome)
    }

    /// The error of this run's count of doubled messages in an inbox. `None` if no count has
    /// failed, or if none is due any more.
    pub(crate) fn error_of_count(&self, inbox: &Inbox) -> Option<&Error> {
        if !inbox.doubled.is_count_due {
            return None;
        }
        self.steps
            .iter()
            .filter(|record| record.step.inbox == *inbox.name())
            .filter(|record| record.step.action == Action::CountDoubled)
            .find_map(StepRecord::error)
    }
}

impl StepRecord {
    /// Why the step failed, or why `keep_while` kept its partition. `None` if it is done or
    /// postponed.
    pub(crate) fn error(&self) -> Option<&Error> {
        match &self.outcome {
            StepOutcome::Done | StepOutcome::Postponed => None,
            StepOutcome::Failed(error) | StepOutcome::Kept(error) => Some(error),
        }
    }

    /// Why the step failed. A partition that `keep_while` has kept is no failure.
    pub(crate) fn failure(&self) -> Option<&Error> {
        self.error()
            .filter(|_| matches!(self.outcome, StepOutcome::Failed(_)))
    }

    pub(crate) fn has_blocked_consumers(&self) -> bool {
        self.error()
            .is_some_and(|error| error.has_blocked_consumers)
    }
}

/// Returns the steps that have detached a partition which the run has then neither removed nor
/// attached again.
pub(crate) fn unfinished_removals(steps: &[StepRecord]) -> Vec<&Step> {
    let mut detached: Vec<&Step> = Vec::new();
    for StepRecord { step, outcome, .. } in steps {
        match (&step.action, outcome) {
            (Action::Detach(_) | Action::Finalize(_), StepOutcome::Done) => detached.push(step),
            // The step that finds a row for `keep_while` attaches its partition again.
            (Action::Drop(_) | Action::Keep(_), StepOutcome::Done | StepOutcome::Kept(_))
            | (Action::Attach(_), StepOutcome::Done) => {
                detached.retain(|earlier| earlier.table() != step.table());
            }
            _ => {}
        }
    }
    detached
}

pub(super) fn begin_sql() -> Sql {
    sql!("insert into inboxd.runs default values returning id")
}

pub(super) fn finish_sql(id: i64, steps: &[StepRecord], error: Option<&Error>) -> Sql {
    sql!(
        "update inboxd.runs set finished_at = clock_timestamp(), steps = {steps}, error = {error}
         where id = {id} returning {columns}",
        columns = sql!(COLUMNS),
        id,
        steps = Sql::json(&steps),
        error = error.map(Sql::json),
    )
}

/// Deletes old runs. The last run stays, so that its id is not used again.
pub(crate) fn prune_sql() -> Sql {
    sql!(
        "delete from inboxd.runs where started_at < now() - {HISTORY_DAYS} * interval '1 day'
           and id < (select max(id) from inboxd.runs)",
        HISTORY_DAYS
    )
}

pub(super) fn select_by_id_sql(id: i64) -> Sql {
    select_newest_sql(sql!("id = {id}", id))
}

/// Returns the query for whether the latest pause was stored before a run ended. A pause has no
/// recorded start, so this compares the transactions that wrote the two rows.
pub(super) fn follows_pause_sql(id: i64) -> Sql {
    sql!(
        "select exists (
           select from inboxd.runs, inboxd.pause
           where id = {id} and age(pause.xmin) > age(runs.xmin)
         )",
        id
    )
}

pub(super) fn select_last_finished_sql() -> Sql {
    select_newest_sql(sql!("finished_at is not null"))
}

/// Returns the query for the latest runs, without those that finished with nothing to do.
pub(super) fn select_with_work_sql(limit: u32) -> Sql {
    let had_work = sql!("steps <> '[]' or error is not null or finished_at is null");
    select_sql(had_work, limit)
}

fn select_newest_sql(condition: Sql) -> Sql {
    select_sql(condition, 1)
}

fn select_sql(condition: Sql, limit: u32) -> Sql {
    sql!(
        "select {columns} from inboxd.runs where {condition} order by id desc limit {limit}",
        columns = sql!(COLUMNS),
        condition,
        limit,
    )
}

/// Measures the server's rate of transactions from the ids that earlier runs have used. It takes
/// the busiest period that ends now, and lasts from about a day to a week.
pub(super) fn select_wraparound_sql() -> Sql {
    sql!(
        "select current_setting('autovacuum_freeze_max_age')::bigint as max_age,
           (age(xmin) * 86400.0 / seconds)::bigint as transactions_per_day,
           seconds::bigint as measured_seconds
         from inboxd.runs, extract(epoch from now() - finished_at) as seconds
         where finished_at between now() - interval '7 days' and now() - interval '20 hours'
           and xmin::text::bigint > 2  -- lower ids are special, and have no age
         order by 2 desc limit 1"
    )
}
