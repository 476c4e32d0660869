//! Predicts the steps of future runs, assuming that nothing else changes the inbox.

#![deny(clippy::wildcard_enum_match_arm)]

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Conditions, Step, Target, expiry, plan};
use crate::service::inbox::{Bound, Day, DetachedBy, Filter, Inbox, Partition, Stage};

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
        simulate(&step.action, inbox, conditions.now);
    }

    assume_repaired(inbox);
    steps
}

/// Applies an action to an inbox in memory only.
fn simulate(action: &Action, inbox: &mut Inbox, now: DateTime<Utc>) {
    match action {
        Action::Create(target) => {
            let partition = Partition::new(target.partition.clone(), target.range);
            inbox.partitions.push(partition);
            inbox.partitions.sort_by_key(|day| day.range);
        }
        Action::Attach(target) => set_stage(inbox, target, Stage::Attached),
        // `Person` is harmless here: if a run began the detach, this plan also removes the day.
        Action::Detach(target) | Action::Finalize(target) => {
            set_stage(inbox, target, Stage::Detached(DetachedBy::Person));
        }
        Action::Drop(target) | Action::Keep(target) => {
            inbox.partitions.retain(|day| day.name != target.partition);
        }
        Action::Open(days) => {
            let attached = inbox.attached().flat_map(|day| day.range.days()).collect();
            if let Some(guard) = &mut inbox.guard {
                guard.accept_days(&attached);
                guard.open = *days;
            }
        }
        Action::Close { until } => simulate_closing(inbox, *until, now),
        Action::StorePolicy => {
            inbox.parent.policy_comment = Some(inbox.stored.to_comment(None));
        }

        // `assume_repaired` covers these.
        Action::Freeze(_)
        | Action::SetPrivileges
        | Action::Adjust { .. }
        | Action::RepairGuard
        | Action::ResetGuard { .. }
        | Action::RepairChangeTrigger
        | Action::RepairCtidCheck
        | Action::RestoreKey(_) => {}
    }
}

fn set_stage(inbox: &mut Inbox, target: &Target, stage: Stage) {
    for partition in &mut inbox.partitions {
        if partition.name == target.partition {
            partition.stage = stage;
        }
    }
}

fn simulate_closing(inbox: &mut Inbox, until: Day, now: DateTime<Utc>) {
    // The service closes a day just after midnight, but simulated runs are hourly. So date the
    // closing back to midnight.
    let is_on_time = now - until.start() < TimeDelta::hours(2);
    let closed_at = if is_on_time { until.start() } else { now };

    if let Some(guard) = &mut inbox.guard {
        let filter = Filter {
            until,
            ..Filter::default()
        };
        guard.move_default_to(until);
        guard.refuse_past_days();
        guard.use_filter(filter, closed_at, Bound::Min);
    }
    inbox.apply_closings();
}

/// Clears the defects and the catalog facts, or every simulated run would plan the same repairs.
fn assume_repaired(inbox: &mut Inbox) {
    inbox.defects.clear();
    inbox.parent.partitions.clear();
    inbox.parent.descendants.clear();
    inbox.parent.publications.clear();

    // Without the objects, the names of new partitions take their schema from the policy.
    if let Some(objects) = inbox.parent.objects.take() {
        inbox.stored.policy.partition_schema.0 = objects.names.prefix.schema;
        if !inbox.parent.has_unreadable_policy() {
            inbox.parent.policy_comment = Some(inbox.stored.to_comment(None));
        }
    }
}
