//! What runs will do: now, and in the days to come.

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;

use super::Observed;
use crate::{
    inbox::{Day, InboxState, Partition, Place, Policy, TableName},
    plan::{Action, Step, expiry},
    postgres::{self, Script},
};

/// The longest forecast, in days.
pub(crate) const MAX_FORECAST_DAYS: u16 = 366;

/// A step of a run to come.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct PlannedStep {
    /// When a run takes it, by the database's clock.
    pub(crate) at: DateTime<Utc>,
    /// The inbox.
    pub(crate) inbox: TableName,
    /// What is done.
    pub(crate) action: Action,
    /// The day that it is about.
    pub(crate) day: Option<Day>,
    /// The partition's table.
    pub(crate) partition: String,
    /// Why.
    pub(crate) reason: String,
    /// Other tables that it locks, because foreign keys of the inbox reference them.
    pub(crate) locks: Vec<String>,
    /// Its statements. Empty if only a run can do it, because the guard changes with it.
    pub(crate) sql: Vec<String>,
    /// The statements as a run executes them.
    #[serde(skip)]
    pub(crate) script: Script,
}

impl Observed {
    /// The steps of a run now, and of hourly runs in the next days, if nothing else changes the inboxes.
    pub(crate) fn forecast(mut self, policies: &[Policy], days: u16) -> Vec<PlannedStep> {
        let mut planned = Vec::new();
        for _ in 0..=u32::from(days.min(MAX_FORECAST_DAYS)) * 24 {
            for (state, policy) in self.inboxes.iter_mut().zip(policies) {
                for partition in &mut state.partitions {
                    partition.expiry = expiry(partition, policy, self.now);
                }
            }
            for step in self.plan(policies) {
                let Some(index) = policies
                    .iter()
                    .position(|policy| policy.table == step.inbox)
                else {
                    continue;
                };
                planned.push(planned_step(
                    &step,
                    self.now,
                    &self.inboxes[index],
                    &policies[index],
                ));
                imagine(&mut self.inboxes[index], &step);
            }
            self.now += TimeDelta::hours(1);
        }
        planned
    }
}

fn planned_step(
    step: &Step,
    at: DateTime<Utc>,
    state: &InboxState,
    policy: &Policy,
) -> PlannedStep {
    let script = postgres::script_by_hand(step, state, policy);
    PlannedStep {
        at,
        inbox: step.inbox.clone(),
        action: step.action,
        day: step.range.from.map(Day::containing),
        partition: step.partition.clone(),
        reason: step.reason.clone(),
        locks: state
            .parent
            .iter()
            .flat_map(|parent| parent.references.clone())
            .collect(),
        sql: script.statements.clone(),
        script,
    }
}

/// Changes the state as the step will.
fn imagine(state: &mut InboxState, step: &Step) {
    let place = match step.action {
        Action::Reopen | Action::Filter => {
            let first = if step.action == Action::Filter {
                step.range.to
            } else {
                step.range.from
            };
            (state.guard.first_open, state.guard.first_unfiltered) = (first, first);
            state
                .partitions
                .iter_mut()
                .for_each(|partition| partition.filtered = true);
            return;
        }
        Action::Create => {
            let name = step
                .inbox
                .partition(Day::containing(step.range.from.unwrap_or_default()));
            let partition = Partition::new(&step.inbox, &name, step.range);
            return state.partitions.push(Partition {
                table: step.partition.clone(),
                ..partition
            });
        }
        Action::Attach => Place::Attached,
        Action::Finalize | Action::Detach => Place::Detached,
        Action::Drop | Action::Release => Place::Gone,
    };
    for partition in &mut state.partitions {
        if partition.table == step.partition {
            partition.place = place;
        }
    }
    state
        .partitions
        .retain(|partition| partition.place != Place::Gone);
}
