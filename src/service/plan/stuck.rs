//! Decides when a removal has been stuck for so long that the inbox is failing. [`stuck_after_run`]
//! has the rules. No removal depends on them.

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    Conditions,
    expire::{is_referenced, is_removal_due},
};
use crate::service::inbox::{Inbox, Partition, Stuck};

/// No dump or migration lasts this long, and the inbox has had time to double in size.
const LIMIT: TimeDelta = TimeDelta::weeks(1);

/// What a run has found out by trying to remove a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovalAttempt {
    Failed,
    /// The run has not tried, because a standby was busy.
    Postponed,
    /// The removal has succeeded or was not planned, or `keep_while` has kept the partition.
    NotFailed,
}

/// What a run that may remove partitions records about one of them.
///
/// 1. A due removal is stuck if it has failed, or if a foreign key references the partition.
/// 2. The period lasts from the first to the last of the consecutive runs that have found it stuck.
///    The wait for the next run therefore never counts.
/// 3. A hold, a pause, an undo or a restart of the removal delay ends the period.
/// 4. A run that postpones the removal for a standby does not find out whether it would fail, so it
///    leaves the period as it is. The exception is a partition that a foreign key references: the
///    run sees that obstacle without trying, and extends the period.
pub(crate) fn stuck_after_run(
    partition: &Partition,
    inbox: &Inbox,
    conditions: Conditions,
    attempt: RemovalAttempt,
) -> Option<Stuck> {
    let has_obstacle = attempt == RemovalAttempt::Failed || is_referenced(partition, inbox);
    if attempt == RemovalAttempt::Postponed && !has_obstacle {
        return recorded(partition, inbox, conditions);
    }
    if !has_obstacle || !should_be_removed(partition, inbox, conditions) {
        return None;
    }
    let now = conditions.now;
    // A start in the future comes from a wrong clock.
    let since = recorded(partition, inbox, conditions).map_or(now, |stuck| stuck.since.min(now));
    Some(Stuck {
        since,
        last_seen: now,
    })
}

/// Since when a removal has been stuck, if runs have found it so for at least a week.
pub(crate) fn long_stuck_since(
    partition: &Partition,
    inbox: &Inbox,
    conditions: Conditions,
) -> Option<DateTime<Utc>> {
    let stuck = recorded(partition, inbox, conditions)?;
    (stuck.last_seen - stuck.since >= LIMIT).then_some(stuck.since)
}

/// The period that earlier runs have recorded, unless something has ended it since.
fn recorded(partition: &Partition, inbox: &Inbox, conditions: Conditions) -> Option<Stuck> {
    let stuck = inbox
        .removal_rules()
        .counted(partition, conditions.now)?
        .stuck?;
    let was_paused = conditions.resumed_at.is_some_and(|at| at > stuck.since);
    (!was_paused && should_be_removed(partition, inbox, conditions)).then_some(stuck)
}

fn should_be_removed(partition: &Partition, inbox: &Inbox, conditions: Conditions) -> bool {
    !conditions.is_paused && !inbox.is_pinned() && is_removal_due(partition, inbox, conditions.now)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{RemovalAttempt::*, *};
    use crate::service::{
        fixtures::*,
        inbox::{Loosening, Safeguards, TableObject},
        plan::{expiry_after_hold, expiry_after_run},
    };

    /// Makes a run on a day of December, and records what it finds about partition 18.
    fn run(facts: &mut Facts, day: u32, attempt: RemovalAttempt) {
        facts.conditions.now = at(day, 12);
        let (inbox, conditions) = (facts.inbox(), facts.conditions);
        let expiry = expiry_after_run(&inbox.partitions[0], inbox.removal_rules(), conditions, DAY);
        facts.row(18).expiry = expiry;

        let inbox = facts.inbox();
        let stuck = stuck_after_run(&inbox.partitions[0], &inbox, conditions, attempt);
        facts.row(18).expiry.as_mut().unwrap().stuck = stuck;
    }

    fn failed_on_22() -> Facts {
        Facts::guarded().with(|facts| {
            facts.change_policy(|stored| stored.policy.removal_delay = Duration::ZERO);
            run(facts, 22, Failed);
        })
    }

    fn failing_since(facts: &Facts) -> Option<DateTime<Utc>> {
        let inbox = facts.inbox();
        long_stuck_since(&inbox.partitions[0], &inbox, facts.conditions)
    }

    #[test]
    fn only_a_run_that_fails_again_a_week_later_makes_a_removal_failing() {
        cases! {
            given facts = failed_on_22();
            check failing_since(&facts);

            run(&mut facts, 29, Failed) => Some(at(22, 12));
            run(&mut facts, 28, Failed) => None;
            run(&mut facts, 29, NotFailed) => None;
            facts.conditions.now += 40 * DAY => None;
            { run(&mut facts, 25, NotFailed); run(&mut facts, 29, Failed) } => None;
        }
    }

    #[test]
    fn a_postponed_run_neither_ends_nor_extends_the_week() {
        cases! {
            given facts = failed_on_22();
            check failing_since(&facts);

            run(&mut facts, 29, Postponed) => None;
            { run(&mut facts, 25, Postponed); run(&mut facts, 29, Failed) } => Some(at(22, 12));
            { run(&mut facts, 29, Failed); run(&mut facts, 30, Postponed) } => Some(at(22, 12));
            {
                run(&mut facts, 23, NotFailed);
                run(&mut facts, 24, Postponed);
                run(&mut facts, 31, Failed)
            } => None;
        }
    }

    #[test]
    fn a_foreign_key_counts_from_the_end_of_the_removal_delay_even_in_postponed_runs() {
        for attempt in [NotFailed, Postponed] {
            let mut facts = Facts::by_message_id();
            let key = TableObject::new(&name("orders"), &id("fkey"));
            facts.table.incoming_foreign_keys = vec![key];
            for day in 22..=31 {
                run(&mut facts, day, attempt);
                assert_eq!(failing_since(&facts), (day == 31).then(|| at(24, 12)));
            }
        }
    }

    #[test]
    fn whatever_keeps_a_partition_on_purpose_ends_the_week() {
        let hold_and_release = |facts: &mut Facts| {
            let inbox = facts.inbox();
            let rules = inbox.removal_rules();
            facts.row(18).expiry = expiry_after_hold(&inbox.partitions[0], rules, Some(at(25, 0)));
        };
        let restart = Loosening {
            former: Safeguards::default(),
            at: at(25, 0),
            spared_until: None,
            partitions: None,
        };
        cases! {
            given facts = failed_on_22();
            check { run(&mut facts, 29, Failed); failing_since(&facts).is_some() };

            facts.conditions.resumed_at = Some(at(21, 0)) => true;
            facts.conditions.resumed_at = Some(at(25, 0)) => false;
            facts.conditions.is_paused = true => false;
            facts.hold(18) => false;
            hold_and_release(&mut facts) => false;
            facts.change_guard(|state| state.is_pinned = true) => false;
            facts.change_policy(|stored| stored.loosening = Some(restart)) => false;
            facts.configure_retention(30) => false;
        }
    }
}
