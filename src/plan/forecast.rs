//! The forecast: the steps of future runs, if nothing else changes an inbox.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Conditions, Step, expiry, plan};
use crate::inspect::Inbox;

pub(crate) const MAX_FORECAST_DAYS: u16 = 366;

/// The steps of a run now and of hourly runs in the next days, each with its time.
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

/// Changes the inbox as a run changes the database, and returns the steps.
pub(super) fn simulate_run(inbox: &mut Inbox, conditions: Conditions) -> Vec<Step> {
    let steps = plan(inbox, conditions);
    for partition in &mut inbox.partitions {
        partition.expiry = expiry(partition, &inbox.stored.policy, conditions.now);
    }
    for step in &steps {
        step.action.simulate(inbox, conditions.now);
    }
    // The catalog's facts would make each run plan the same repairs, so they are forgotten. Only
    // the schema of our objects is kept, for the names of new days.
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
