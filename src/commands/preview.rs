//! `inboxd plan`: the steps of runs to come, with their SQL. Nothing is changed.

use chrono::{DateTime, Utc};
use serde::Serialize;

use crate::{
    inbox::{Day, QualifiedName},
    inspect::Inbox,
    plan::{Action, Conditions, Step, forecast},
    postgres::{Script, Sql, ddl::partitions, guard},
    run::Observation,
};

#[derive(Debug, Serialize)]
pub(crate) struct PlannedStep {
    /// When a run takes it, by the database's clock.
    pub(crate) at: DateTime<Utc>,
    #[serde(flatten)]
    pub(crate) step: Step,
    pub(crate) day: Option<Day>,
    /// The other tables that it locks because of foreign keys.
    pub(crate) locks: Vec<QualifiedName>,
    /// The statements of a step that is due now. Empty if only a run can take it.
    pub(crate) sql: Vec<Sql>,
}

/// The steps that are due now and in the next `days`. `ahead` replaces the policy's.
pub(crate) fn preview(
    observation: &Observation,
    days: u16,
    ahead: Option<u16>,
) -> Vec<PlannedStep> {
    let conditions = Conditions {
        ahead,
        ..observation.conditions_without_pause()
    };
    let mut planned = Vec::new();
    for inbox in &observation.inboxes {
        for (at, step) in forecast(inbox.clone(), conditions, days) {
            let script = (at == observation.now).then(|| script_by_hand(&step.action, inbox));
            planned.push(PlannedStep {
                at,
                day: step.target().and_then(|target| target.range.day()),
                locks: step
                    .target()
                    .map(|_| inbox.table.related_tables.clone())
                    .unwrap_or_default(),
                sql: script
                    .flatten()
                    .map(|script| script.statements())
                    .unwrap_or_default(),
                step,
            });
        }
    }
    planned.sort_by_key(|planned| (planned.at, planned.step.phase));
    planned
}

/// The script of an action for a person. `None` if only a run can take it.
pub(crate) fn script_by_hand(action: &Action, inbox: &Inbox) -> Option<Script> {
    match action {
        Action::Open { days, partitions } => guard::open_by_hand(inbox, *days, partitions),
        _ => partitions::script(action, inbox).filter(|_| !action.needs_reset(inbox)),
    }
}
