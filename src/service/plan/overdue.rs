//! Decides when a partition that should have been removed is overdue. [`overdue_at`] has the rules.
//!
//! Whatever they depend on is recorded with the partition's expiry, so a new process, and one that
//! does not know the schedule, comes to the same result as the service. No removal depends on it.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};

use super::{Conditions, expire::expiry};
use crate::service::inbox::{Expiry, GracePeriod, Partition, RemovalRules, Stage};

/// The time beyond what the runs need, so that a short outage causes no warning.
const MARGIN: Duration = Duration::from_hours(3 * 24);

/// The time after which a partition is overdue, or `None` if it is meant to stay.
///
/// 1. A partition is meant to stay if it is unexpired or held, or maintenance is paused, or inboxd
///    does not manage it, or somebody has detached it by hand.
/// 2. The time counts from its expiry. If it was never closed, its retention counts from the end of
///    its range.
/// 3. The first release, the first resume and the first change of the policy after the expiry each
///    start the count again. Later ones do not, so that nothing can postpone it for ever.
/// 4. The partition gets the time that the runs need to remove it, plus [`MARGIN`].
pub(crate) fn overdue_at(
    partition: &Partition,
    rules: RemovalRules,
    conditions: Conditions,
) -> Option<DateTime<Utc>> {
    let is_ours = partition.marker.is_some()
        && (partition.stage == Stage::Attached || partition.is_removing());
    if !is_ours || partition.is_held() || conditions.is_paused {
        return None;
    }

    let partition = partition.as_if_closed();
    let expires_at = rules.expires_at(&partition)?;
    let grace_period = current_grace_period(&partition, rules, conditions)?;
    let fresh_starts = [
        grace_period.released_at,
        grace_period.resumed_at,
        grace_period.changed_at,
    ];
    let start = fresh_starts
        .into_iter()
        .flatten()
        .fold(expires_at, Ord::max);

    // The recorded interval is untrusted, and may be too long for any date.
    let allowed = time_for_runs(rules.delay, grace_period.run_interval).saturating_add(MARGIN);
    start.checked_add_signed(TimeDelta::from_std(allowed).ok()?)
}

/// The longest time from a partition's expiry to its removal, with one run in each `interval`.
fn time_for_runs(delay: Duration, interval: Duration) -> Duration {
    if delay.is_zero() {
        return interval;
    }
    // The delay begins with one run and ends with another. It takes at least three runs in all.
    let first_and_last_run = interval.saturating_mul(2);
    first_and_last_run.saturating_add(delay.max(interval))
}

/// The recorded grace period, completed with what has happened since the last run. A partition has
/// one for as long as the stored policy says that it has expired, whatever else keeps it.
fn current_grace_period(
    partition: &Partition,
    rules: RemovalRules,
    conditions: Conditions,
) -> Option<GracePeriod> {
    let expired_at = rules.expired_by_policy_at(partition, conditions.now)?;
    let recorded = partition.expiry.map(|expiry| expiry.grace_period);
    let recorded = recorded.unwrap_or_default();
    // A recorded event stays the first one, even if a longer retention has since moved the expiry
    // past it. A time in the future comes from a wrong clock.
    let first = |recorded: Option<DateTime<Utc>>, latest: Option<DateTime<Utc>>| {
        let latest = latest.filter(|at| *at >= expired_at);
        recorded
            .into_iter()
            .chain(latest)
            .find(|at| *at <= conditions.now)
    };
    Some(GracePeriod {
        released_at: first(recorded.released_at, None),
        resumed_at: first(recorded.resumed_at, conditions.resumed_at),
        changed_at: first(recorded.changed_at, rules.changed_at),
        run_interval: conditions
            .schedule_interval
            .unwrap_or(recorded.run_interval),
    })
}

/// What a run records about a partition's expiry. `None` if the stored policy still keeps it.
///
/// The service records the interval of its schedule. `inboxd run` cannot know how often it is
/// started, so it takes the longest interval that it has seen since the partition expired.
pub(crate) fn expiry_after_run(
    partition: &Partition,
    rules: RemovalRules,
    conditions: Conditions,
    since_last_run: Duration,
) -> Option<Expiry> {
    let mut grace_period = current_grace_period(partition, rules, conditions)?;
    if conditions.schedule_interval.is_none() {
        grace_period.run_interval = grace_period.run_interval.max(since_last_run);
    }

    let now = conditions.now;
    let expiry = expiry(partition, rules, now).unwrap_or(Expiry::interrupted(now));
    Some(Expiry {
        grace_period,
        ..expiry
    })
}

/// What to record about a partition that is held, or whose last hold ends at `released_at`. Its
/// removal delay starts again, but its grace period stays.
pub(crate) fn expiry_after_hold(
    partition: &Partition,
    rules: RemovalRules,
    released_at: Option<DateTime<Utc>>,
) -> Option<Expiry> {
    let released_at = released_at.filter(|at| rules.expired_by_policy_at(partition, *at).is_some());
    let mut expiry = partition.expiry.or(released_at.map(Expiry::interrupted))?;
    expiry.is_interrupted = true;
    expiry.grace_period.released_at = expiry.grace_period.released_at.or(released_at);
    Some(expiry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    /// When partition 18 is overdue. It expires on 22 December, and the removal delay is a day.
    fn overdue(facts: &Facts) -> Option<DateTime<Utc>> {
        let inbox = facts.inbox();
        overdue_at(
            &inbox.partitions[0],
            inbox.removal_rules(),
            facts.conditions,
        )
    }

    fn run(facts: &mut Facts, now: DateTime<Utc>, since_last_run: Duration) {
        facts.conditions.now = now;
        let inbox = facts.inbox();
        let rules = inbox.removal_rules();
        facts.row(18).expiry = expiry_after_run(
            &inbox.partitions[0],
            rules,
            facts.conditions,
            since_last_run,
        );
    }

    fn release(facts: &mut Facts, now: DateTime<Utc>) {
        let inbox = facts.inbox();
        facts.row(18).expiry =
            expiry_after_hold(&inbox.partitions[0], inbox.removal_rules(), Some(now));
    }

    fn resume(facts: &mut Facts, now: DateTime<Utc>) {
        facts.conditions.resumed_at = Some(now);
    }

    fn change_policy(facts: &mut Facts, now: DateTime<Utc>) {
        facts.change_policy(|stored| stored.changed_at = Some(now));
    }

    #[test]
    fn a_partition_is_overdue_three_days_after_the_runs_should_have_removed_it() {
        cases! {
            given facts = Facts::guarded();
            check overdue(&facts);

            unchanged() => Some(at(26, 0));
            facts.conditions.schedule_interval = Some(HOUR) => Some(at(26, 2));
            facts.conditions.schedule_interval = Some(2 * DAY) => Some(at(31, 0));
            {
                facts.conditions.schedule_interval = Some(2 * DAY);
                facts.change_policy(|stored| stored.policy.removal_delay = Duration::ZERO);
            } => Some(at(27, 0));
            facts.configure_retention(5) => Some(at(28, 0));
            facts.change_guard(|state| state.closings.clear()) => Some(at(26, 0));
            { facts.detach(18); facts.row(18).is_removing = true } => Some(at(26, 0));

            facts.hold(18) => None;
            facts.conditions.is_paused = true => None;
            facts.partition(18).comment = None => None;
            facts.detach(18) => None;
        }
    }

    #[test]
    fn only_the_first_release_resume_or_change_grants_a_fresh_grace_period() {
        for excuse in [release, resume, change_policy] {
            let mut facts = Facts::guarded();
            excuse(&mut facts, at(21, 0));
            assert_eq!(overdue(&facts), Some(at(26, 0)));

            for number in 24..30 {
                excuse(&mut facts, at(number, 0));
                facts.conditions.now = at(number, 0);
                assert_eq!(overdue(&facts), Some(at(28, 0)));
                run(&mut facts, at(number, 1), Duration::ZERO);
            }
        }
    }

    #[test]
    fn a_process_without_a_schedule_uses_the_interval_that_runs_have_recorded() {
        let run_as_service = |facts: &mut Facts, interval| {
            facts.conditions.schedule_interval = Some(interval);
            run(facts, at(22, 12), 9 * DAY);
            facts.conditions.schedule_interval = None;
        };
        cases! {
            given facts = Facts::guarded().with(|facts| run(facts, at(22, 1), 2 * DAY));
            check overdue(&facts);

            unchanged() => Some(at(31, 0));
            run(&mut facts, at(22, 2), HOUR) => Some(at(31, 0));
            run_as_service(&mut facts, DAY) => Some(at(28, 0));
            run(&mut facts, at(22, 2), Duration::MAX) => None;
        }
    }

    #[test]
    fn a_run_during_a_hold_records_the_first_resume_or_change() {
        for excuse in [resume, change_policy] {
            let mut facts = Facts::guarded();
            let without_hold = facts.partition(18).comment.clone();
            facts.hold(18);
            for number in [24, 25] {
                excuse(&mut facts, at(number, 0));
                run(&mut facts, at(number, 1), Duration::ZERO);
            }
            facts.partition(18).comment = without_hold;
            assert_eq!(overdue(&facts), Some(at(28, 0)));
        }
    }

    #[test]
    fn a_run_that_is_configured_to_keep_more_restarts_the_delay_but_not_the_grace_period() {
        let mut facts = Facts::guarded();
        change_policy(&mut facts, at(23, 0));
        run(&mut facts, at(23, 1), Duration::ZERO);

        facts.configure_retention(30);
        run(&mut facts, at(24, 1), Duration::ZERO);
        facts.configure_retention(3);
        change_policy(&mut facts, at(25, 0));
        run(&mut facts, at(25, 1), Duration::ZERO);

        assert_eq!(facts.row(18).expiry.unwrap().lasted, Duration::ZERO);
        assert_eq!(overdue(&facts), Some(at(27, 0)));
    }

    #[test]
    fn a_longer_retention_that_leaves_a_partition_expired_grants_no_second_grace_period() {
        let mut facts = Facts::guarded();
        change_policy(&mut facts, at(22, 6));
        run(&mut facts, at(22, 7), Duration::ZERO);

        facts.change_policy(|stored| stored.policy.retention = Some(4 * DAY));
        change_policy(&mut facts, at(25, 0));
        run(&mut facts, at(25, 1), Duration::ZERO);
        assert_eq!(overdue(&facts), Some(at(27, 0)));
    }

    #[test]
    fn a_change_that_puts_the_expiry_in_the_future_is_not_the_first_after_the_expiry() {
        let mut facts = Facts::guarded();
        run(&mut facts, at(22, 1), Duration::ZERO);
        facts.change_policy(|stored| stored.policy.retention = Some(4 * DAY));
        change_policy(&mut facts, at(22, 12));
        run(&mut facts, at(23, 1), Duration::ZERO);

        change_policy(&mut facts, at(25, 0));
        run(&mut facts, at(25, 1), Duration::ZERO);
        assert_eq!(overdue(&facts), Some(at(29, 0)));
    }
}
