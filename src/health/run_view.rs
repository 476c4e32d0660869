//! A run as the API and the page show it.

use chrono::{DateTime, Utc};
use serde::Serialize;
use utoipa::ToSchema;

use crate::postgres::store::runs::{RunRecord, StepRecord};

/// A run of the maintenance.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(crate) struct RunView {
    pub(crate) id: i64,
    pub(crate) state: RunState,
    pub(crate) started_at: DateTime<Utc>,
    /// `None` until the run has ended.
    pub(crate) finished_at: Option<DateTime<Utc>>,
    /// The steps, each with its outcome.
    #[schema(value_type = Vec<Object>)]
    pub(crate) steps: Vec<StepRecord>,
    /// The error that ended the run early.
    pub(crate) error: Option<String>,
}

/// The state of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RunState {
    /// The run is in progress, waits for another run to end, or was killed.
    Running,
    /// The run has ended. A step may have failed.
    Finished,
    /// An error ended the run early.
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
