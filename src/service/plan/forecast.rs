//! Predicts the steps of future runs, assuming that nothing else changes the inbox.

#![deny(clippy::wildcard_enum_match_arm)]

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Conditions, Step, Target, expiry_after_run, plan};
use crate::service::inbox::{Bound, Day, DetachedBy, Filter, Inbox, Partition, Stage};

/// A simulated run this soon after midnight stands for the run that the service starts at midnight.
const ON_TIME: TimeDelta = TimeDelta::hours(2);

pub(crate) const MAX_FORECAST_DAYS: u16 = 366;

/// Simulates a run now and one every hour for `days` days. Each item is computed on demand, and
/// has the steps of one run with their time.
pub(crate) fn forecast(
    mut inbox: Inbox,
    mut conditions: Conditions,
    days: u16,
) -> impl Iterator<Item = Vec<(DateTime<Utc>, Step)>> {
    let hours = TimeDelta::days(days.into()).num_hours();
    (0..=hours).map(move |_| {
        let at = conditions.now;
        let steps = simulate_run(&mut inbox, conditions);
        conditions.now += TimeDelta::hours(1);
        steps.into_iter().map(|step| (at, step)).collect()
    })
}

/// Plans one run, applies its steps to the inbox in memory, and returns them.
pub(super) fn simulate_run(inbox: &mut Inbox, conditions: Conditions) -> Vec<Step> {
    let steps = plan(inbox, conditions);
    simulate_steps(inbox, &steps, conditions, Duration::ZERO);
    steps
}

/// Changes the inbox in memory as a run with these steps would.
pub(crate) fn simulate_steps(
    inbox: &mut Inbox,
    steps: &[Step],
    conditions: Conditions,
    since_last_run: Duration,
) {
    // As in a real run, the expiry is recorded for the next run to count on from.
    if conditions.records_expiry() {
        let rules = inbox.removal_rules();
        for partition in &mut inbox.partitions {
            partition.expiry = expiry_after_run(partition, rules, conditions, since_last_run);
        }
    }
    for step in steps {
        simulate_action(&step.action, inbox, conditions.now);
    }
    assume_repaired(inbox);
}

/// Applies an action to an inbox in memory only.
fn simulate_action(action: &Action, inbox: &mut Inbox, now: DateTime<Utc>) {
    match action {
        Action::Create(target) => {
            let partition = Partition::new(target.partition.clone(), target.range);
            inbox.partitions.push(partition);
            inbox.partitions.sort_by_key(|partition| partition.range);
        }
        Action::Attach(target) => set_stage(inbox, target, Stage::Attached),
        // `Person` is harmless here: if a run began the detach, this plan also removes the
        // partition.
        Action::Detach(target) | Action::Finalize(target) => {
            set_stage(inbox, target, Stage::Detached(DetachedBy::Person));
        }
        Action::Drop(target) | Action::Keep(target) => {
            inbox
                .partitions
                .retain(|partition| partition.name != target.partition);
        }
        Action::Open(days) => {
            let attached = inbox
                .attached()
                .flat_map(|partition| partition.range.days())
                .collect();
            if let Some(guard) = &mut inbox.guard {
                guard.accept_days(&attached);
                guard.open = *days;
            }
        }
        Action::Close { until } => simulate_closing(inbox, *until, now),
        Action::CountDoubled => inbox.doubled.is_count_due = false,
        Action::StorePolicy => {
            inbox.parent.policy_comment = Some(inbox.stored.to_comment(None));
        }

        // `assume_repaired` covers these.
        Action::Upgrade
        | Action::Freeze(_)
        | Action::Analyze(_)
        | Action::RemoveFilter { .. }
        | Action::SaveHeldRows(_)
        | Action::RemoveHoldTrigger { .. }
        | Action::SetPrivileges
        | Action::RecordAttachments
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
    // The service closes a partition just after midnight, but simulated runs are hourly. So date
    // the closing back to midnight.
    let is_on_time = now - until.start() < ON_TIME;
    let closed_at = if is_on_time { until.start() } else { now };

    if let Some(guard) = &mut inbox.guard {
        let filter = Filter {
            until,
            ..Filter::default()
        };
        guard.move_default_to(until);
        guard.refuse_past_days();
        let keep_all_closings = Bound::Min;
        guard.record_closing(closed_at, keep_all_closings);
        guard.use_filter(filter);
    }
    inbox.set_retention_starts();
}

/// Clears the defects and the catalog facts, or every simulated run would plan the same repairs.
fn assume_repaired(inbox: &mut Inbox) {
    inbox.defects.clear();
    inbox.parent.partition_relations.clear();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    fn predict(facts: &Facts, days: u16) -> String {
        let steps = Vec::from_iter(forecast(facts.inbox(), facts.conditions, days).flatten());
        brief(
            steps
                .iter()
                .map(|(at, step)| format!("{}: {step}", at.format("%d %Hh"))),
        )
    }

    #[test]
    fn a_forecast_has_each_step_at_the_hour_at_which_it_is_due() {
        assert_eq!(
            predict(&Facts::guarded(), 2),
            "23 00h: create 25, 23 00h: open the upcoming partitions, \
             23 01h: build the duplicate filter, 23 12h: detach 18, 23 12h: drop 18, \
             24 00h: create 26, 24 00h: open the upcoming partitions, \
             24 00h: detach 19, 24 00h: drop 19, 24 01h: build the duplicate filter"
        );
    }

    #[test]
    fn a_forecast_has_each_repair_once() {
        let ordinary = "23 00h: create 25, 23 12h: detach 18, 23 12h: drop 18";
        cases! {
            given facts = Facts::by_message_id();
            check predict(&facts, 1).replace(ordinary, "…");

            unchanged() => "…";
            facts.detach(20) => "22 12h: attach 20, …";
            facts.partition(20).grants.clear() => "22 12h: set privileges, …";
            facts.partition(20).triggers.clear() => "22 12h: repair the inboxd_change triggers, …";
            facts.table.policy_comment = None => "22 12h: store the policy, …";
            facts.change_policy(|stored| stored.policy.partition_schema = id("other")) => "…";
        }
    }

    #[test]
    fn a_closing_is_dated_back_to_midnight_unless_it_is_late() {
        for (now, closed_at) in [(at(23, 1), at(23, 0)), (at(23, 2), at(23, 2))] {
            let mut inbox = Facts::guarded().inbox();
            simulate_closing(&mut inbox, day(23), now);
            assert_eq!(inbox.partitions[4].retained_from, Some(closed_at));
        }
    }
}
