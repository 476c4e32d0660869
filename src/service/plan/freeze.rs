//! Decides when a partition is frozen. That happens only on a server that is so busy that it would
//! vacuum the partition against wraparound before the partition is removed.

use super::{Action, Conditions, Phase, Step, Target};
use crate::service::inbox::{DAYS_FROZEN_EARLY, Day, Inbox, QualifiedName};

pub(super) fn freeze(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let today = Day::containing(conditions.now);
    let is_yesterday_closed = inbox.filter().is_some_and(|filter| filter.until == today);
    let days = days_to_freeze(inbox, conditions, is_yesterday_closed);
    let step = |day| freeze_once_today(inbox, day, today);
    days.into_iter().filter_map(step).collect()
}

/// The freezes of a future run, by which earlier runs have created and closed the partitions.
pub(crate) fn forecast_freezes(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    if inbox.is_pinned() {
        return Vec::new();
    }
    let step = |day: Day| match inbox.partitions.last() {
        Some(newest) if !newest.range.ends_by(day.start()) => {
            freeze_once_today(inbox, day, Day::containing(conditions.now))
        }
        Some(_) | None => Some(freeze_step(inbox, inbox.object_names().partition(day), day)),
    };
    let days = days_to_freeze(inbox, conditions, inbox.guard.is_some());
    days.into_iter().filter_map(step).collect()
}

/// A partition is frozen at the two moments at which that is cheap:
///
/// 1. The filter's build has just changed the hint bits on all of yesterday's pages. Freezing
///    them now shares that write. A UUIDv7 inbox has no filter, and so would gain nothing.
/// 2. Tomorrow's partition is empty. Freezing it resets the age that it has gained since it was
///    created.
fn days_to_freeze(inbox: &Inbox, conditions: Conditions, is_yesterday_closed: bool) -> Vec<Day> {
    let Some(server) = conditions.wraparound else {
        return Vec::new();
    };
    if inbox.parent.is_distributed() {
        return Vec::new();
    }
    let policy = inbox.policy();
    let today = Day::containing(conditions.now);

    let mut days = Vec::new();
    let ages_despite_early_freeze = server.age_if_too_old(policy, DAYS_FROZEN_EARLY).is_some();
    if is_yesterday_closed && ages_despite_early_freeze {
        days.push(today.plus(-1));
    }

    // Without a freeze, a partition ages from its creation, which is `ahead` days before it begins.
    if server.age_if_too_old(policy, policy.ahead).is_some() {
        days.push(today.plus(1));
    }
    days
}

/// Plans to freeze inboxd's partition of `day`, unless it has already been vacuumed today.
fn freeze_once_today(inbox: &Inbox, day: Day, today: Day) -> Option<Step> {
    let range = day.into();
    let table = inbox
        .parent
        .attached()
        .find(|table| table.range() == Some(range) && table.is_marked())?;
    if table.vacuumed_at.is_some_and(|at| at >= today.start()) {
        return None;
    }
    Some(freeze_step(inbox, table.name.clone(), day))
}

fn freeze_step(inbox: &Inbox, partition: QualifiedName, day: Day) -> Step {
    let range = day.into();
    let action = Action::Freeze(Target { partition, range });
    let reason = "freezing this partition now avoids a later anti-wraparound vacuum, or makes \
                  that vacuum cheaper";
    Step::new(inbox, Phase::Freeze, action, reason)
}

#[cfg(test)]
mod tests {
    use crate::service::{
        fixtures::*,
        inbox::{Citus, Wraparound},
    };

    fn use_per_day(facts: &mut Facts, millions: i64) {
        facts.conditions.wraparound = Some(Wraparound {
            max_age: 200_000_000,
            transactions_per_day: millions * 1_000_000,
            measured_seconds: 86_400,
        });
    }

    #[test]
    fn a_partition_is_frozen_once_and_only_if_it_would_get_too_old() {
        cases! {
            given facts = Facts::guarded().with(|facts| use_per_day(facts, 50));
            check facts.plan();

            unchanged() => "freeze 21, freeze 23";
            // A partition lives for 7 days, and for 6 after it was frozen as tomorrow's.
            use_per_day(&mut facts, 30) => "freeze 23";
            use_per_day(&mut facts, 28) => "";
            facts.partition(21).vacuumed_at = Some(at(22, 0)) => "freeze 23";
            facts.partition(21).vacuumed_at = Some(at(21, 23)) => "freeze 21, freeze 23";
            facts.partition(23).comment = None => "freeze 21";
            facts.change_guard(|state| state.filter = None)
                => "build the duplicate filter, remove the old duplicate filter \
                    days.inbox_filter_1, freeze 23";
        }
        cases! {
            given facts = Facts::by_message_id().with(|facts| use_per_day(facts, 50));
            check facts.plan().contains("freeze");

            unchanged() => true;
            facts.table.citus = Citus::Distributed => false;
        }
    }
}
