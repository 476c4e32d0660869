//! A run as the API and the page show it.

use chrono::{DateTime, Utc};
use serde::Serialize;
use utoipa::ToSchema;

use crate::postgres::store::runs::{RunRecord, StepRecord};

/// A run of the maintenance.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct RunView {
    /// Its number.
    pub(crate) id: i64,
    /// Its state.
    pub(crate) state: RunState,
    /// When it started.
    pub(crate) started_at: DateTime<Utc>,
    /// When it ended.
    pub(crate) finished_at: Option<DateTime<Utc>>,
    /// Its steps, each with its outcome.
    #[schema(value_type = Vec<Object>)]
    pub(crate) steps: Vec<StepRecord>,
    /// Why it ended before its steps.
    pub(crate) error: Option<String>,
}

/// The state of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunState {
    /// It works, waits for another run to end, or was killed.
    Running,
    /// It has ended. A step may have failed.
    Finished,
    /// It ended before its steps.
    Failed,
}

impl From<RunRecord> for RunView {
    fn from(run: RunRecord) -> Self {
        Self {
            id: run.id,
            state: match (&run.error, run.finished_at) {
                (Some(_), _) => RunState::Failed,
                (None, Some(_)) => RunState::Finished,
                (None, None) => RunState::Running,
            },
            started_at: run.started_at,
            finished_at: run.finished_at,
            steps: run.steps,
            error: run.error.map(|error| error.to_string()),
        }
    }
}
