//! What runs will do in the days to come, if nothing else changes an inbox.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Conditions, Step, Target, expiry, plan};
use crate::inbox::{Bound, DetachedBy, Inbox, Partition, Stage};

pub(crate) const MAX_FORECAST_DAYS: u16 = 366;

/// The steps of a run now and of hourly runs in the next days, each with its time.
pub(crate) fn forecast(
    mut inbox: Inbox,
    mut conditions: Conditions,
    days: u16,
) -> Vec<(DateTime<Utc>, Step)> {
    let mut steps = Vec::new();
    for _ in 0..=u32::from(days.min(MAX_FORECAST_DAYS)) * 24 {
        steps.extend(
            simulate_run(&mut inbox, conditions)
                .into_iter()
                .map(|step| (conditions.now, step)),
        );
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
    steps.iter().for_each(|step| simulate(inbox, &step.action));
    // These facts only lead to repairs, which are done now.
    inbox.table.partitions.clear();
    inbox.table.guard = None;
    steps
}

fn simulate(inbox: &mut Inbox, action: &Action) {
    match (action, &mut inbox.guard) {
        (Action::StorePolicy, _) => {
            inbox.table.policy_comment = Some(inbox.stored.to_comment(None))
        }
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
        (Action::UpdateGuard, Some(guard)) => guard.table = inbox.table.name.clone(),
        (Action::Reopen { from }, Some(guard)) => {
            *guard = guard.clone().search_from(*from).accept_from(*from)
        }
        (Action::Filter { until }, Some(guard)) => guard.filter.until = Bound::At(*until),
        (Action::SetPrivileges, _) | (_, None) => {}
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
