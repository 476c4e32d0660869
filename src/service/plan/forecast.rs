//! Predicts the steps of future runs, assuming that nothing else changes the inbox.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Conditions, Step, expiry, plan};
use crate::service::inspect::Inbox;

pub(crate) const MAX_FORECAST_DAYS: u16 = 366;

/// Simulates a run now and one every hour for `days` days. Returns each step with its time.
pub(crate) fn forecast(
    mut inbox: Inbox,
    mut conditions: Conditions,
    days: u16,
) -> Vec<(DateTime<Utc>, Step)> {
    let mut steps = Vec::new();
    for _ in 0..=u32::from(days) * 24 {
        for step in simulate_run(&mut inbox, conditions) {
            steps.push((conditions.now, step));
        }
        conditions.now += TimeDelta::hours(1);
    }
    steps
}

/// Plans one run, applies its steps to the inbox in memory, and returns them.
pub(super) fn simulate_run(inbox: &mut Inbox, conditions: Conditions) -> Vec<Step> {
    let steps = plan(inbox, conditions);
    for partition in &mut inbox.partitions {
        partition.expiry = expiry(partition, &inbox.stored.policy, conditions.now);
    }
    for step in &steps {
        step.action.simulate(inbox, conditions.now);
    }
    // Clear the catalog facts, or every simulated run would plan the same repairs again. Keep only
    // the partitions' schema, which the names of new partitions need.
    inbox.parent.partitions.clear();
    inbox.parent.descendants.clear();
    inbox.parent.publications.clear();
    inbox.stored.policy.partition_schema.0 = inbox.object_names().prefix.schema;
    let has_objects = inbox.parent.objects.take().is_some();
    if (!steps.is_empty() || has_objects) && !inbox.parent.has_unreadable_policy() {
        inbox.parent.policy_comment = Some(inbox.stored.to_comment(None));
    }
    inbox.defects.clear();
    steps
}
