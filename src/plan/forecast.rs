//! The forecast: the steps of future runs, if nothing else changes an inbox.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Conditions, Step, Target, expiry, plan};
use crate::{
    inbox::{Bound, DetachedBy, Filter, Partition, Stage},
    inspect::Inbox,
};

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
        simulate(inbox, &step.action, conditions.now);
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

fn simulate(inbox: &mut Inbox, action: &Action, now: DateTime<Utc>) {
    match (action, &mut inbox.guard) {
        (Action::Create(Target { partition, range }), _) => {
            inbox
                .partitions
                .push(Partition::new(partition.clone(), *range));
            inbox.partitions.sort_by_key(|partition| partition.range);
        }
        (Action::Attach(target), _) => set_stage(inbox, target, |_| Stage::Attached),
        (Action::Detach(target) | Action::Finalize(target), _) => {
            set_stage(inbox, target, |stage| match stage {
                Stage::Detaching(by) => Stage::Detached(by),
                _ => Stage::Detached(DetachedBy::Run),
            });
        }
        (Action::Drop(target) | Action::Keep(target), _) => {
            inbox
                .partitions
                .retain(|partition| partition.name != target.partition);
        }
        (Action::Open(days), Some(guard)) => {
            let partitions = inbox.partitions.iter();
            guard
                .known_days
                .extend(partitions.flat_map(|day| day.range.days()));
            guard.open = *days;
        }
        (Action::Filter { until }, Some(guard)) => {
            let filter = Filter {
                number: 0,
                buckets: 1,
                until: *until,
                attachments: Vec::new(),
                latest_day: 0,
            };
            // Real runs are more frequent than the simulated ones.
            let at = if now - until.start() < TimeDelta::hours(2) {
                until.start()
            } else {
                now
            };
            *guard = guard
                .clone()
                .move_default_to(*until)
                .refuse_past_days()
                .use_filter(filter, at, Bound::Min);
            inbox.apply_closings();
        }
        _ => {}
    }
}

fn set_stage(inbox: &mut Inbox, target: &Target, change: fn(Stage) -> Stage) {
    if let Some(partition) = inbox
        .partitions
        .iter_mut()
        .find(|day| day.name == target.partition)
    {
        partition.stage = change(partition.stage);
    }
}
