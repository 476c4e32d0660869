//! Counts the removal delay of expired partitions, and plans their removal. [`RemovalRules`]
//! decides when a partition has expired.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{Action, Conditions, Phase, Step};
use crate::service::{
    format,
    inbox::{Bound, Expiry, Inbox, OnExpiry, Partition, PartitionBy, RemovalRules, Stage},
};

/// Plans the removal of expired partitions, including removals that an earlier run left unfinished.
pub(super) fn remove(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let step = |action, reason: &str| Step::new(inbox, Phase::Remove, action, reason);
    let mut steps = Vec::new();

    // PostgreSQL allows only one pending detach per table, so finalize an interrupted one first.
    for partition in &inbox.partitions {
        if matches!(partition.stage, Stage::Detaching(_))
            && reason_to_attach(partition, inbox, conditions).is_none()
        {
            let reason = "an earlier attempt to detach this partition was interrupted";
            steps.push(step(Action::Finalize(partition.into()), reason));
        }
    }

    let reason = reason_to_remove(inbox);
    for partition in removable(inbox, conditions) {
        if partition.stage == Stage::Attached {
            steps.push(step(Action::Detach(partition.into()), &reason));
        }
        steps.push(match inbox.removal_rules().on_expiry {
            OnExpiry::Drop if partition.is_renamed => step(
                Action::Keep(partition.into()),
                "the partition has expired, but somebody has renamed or moved it",
            ),
            OnExpiry::Drop => step(Action::Drop(partition.into()), &reason),
            OnExpiry::Keep => step(Action::Keep(partition.into()), &reason),
        });
    }
    steps
}

fn reason_to_remove(inbox: &Inbox) -> String {
    // Without a retention nothing is removed, so the default is never shown.
    let retention = format::duration(inbox.removal_rules().retention.unwrap_or_default());
    let mut reason = format!("the partition has expired (the retention period is {retention})");
    if inbox.policy().keep_while.is_some() {
        reason.push_str(", and is removed unless a row matches keep_while");
    }
    reason
}

/// The partitions that this run removes. One that a person has detached is never among them.
/// There are none while the clocks of host and database disagree, because either may be wrong.
fn removable(inbox: &Inbox, conditions: Conditions) -> impl Iterator<Item = &Partition> {
    inbox.partitions.iter().filter(move |partition| {
        conditions.clocks_agree
            && is_removal_due(partition, inbox, conditions.now)
            && may_go(partition, inbox)
    })
}

/// Whether a run may remove the partition once that is due.
pub(super) fn may_go(partition: &Partition, inbox: &Inbox) -> bool {
    match partition.stage {
        Stage::Attached => !is_referenced(partition, inbox),
        Stage::Detaching(_) | Stage::Detached(_) | Stage::Gone => partition.is_removing(),
    }
}

/// Whether a partition has expired, and a run would now begin to count its removal delay.
pub(crate) fn has_expired_unseen(inbox: &Inbox, conditions: Conditions) -> bool {
    let rules = inbox.removal_rules();
    let is_unseen = |partition: &Partition| {
        partition.expiry.is_none()
            && partition.marker.is_some()
            && rules.has_expired(partition, conditions.now)
    };
    conditions.records_expiry() && inbox.attached().any(is_unseen)
}

/// Whether a foreign key references the partition. If the key references the whole inbox, a detach
/// reads the referencing table under a lock that blocks its writers. If it references only this
/// partition, the drop fails.
pub(crate) fn is_referenced(partition: &Partition, inbox: &Inbox) -> bool {
    let table = &inbox.parent;
    (partition.stage == Stage::Attached && !table.incoming_foreign_keys.is_empty())
        || table
            .attached()
            .filter(|relation| relation.name == partition.name)
            .any(|relation| relation.incoming_foreign_keys().next().is_some())
}

/// The bound below which no partition may be created again.
///
/// For a UUIDv7 inbox, it is the end of the newest partition that this run or an earlier one
/// removes. Other inboxes never get past partitions, so their stored bound stays as it is.
pub(crate) fn removed_until(inbox: &Inbox, conditions: Conditions) -> Bound {
    if inbox.partition_by != PartitionBy::MessageId {
        return inbox.stored.removed_until;
    }
    removable(inbox, conditions)
        .map(|partition| partition.range.to)
        .fold(inbox.stored.removed_until, Ord::max)
}

pub(super) fn is_removal_due(partition: &Partition, inbox: &Inbox, now: DateTime<Utc>) -> bool {
    removal_at(partition, inbox.removal_rules(), now).is_some_and(|at| at <= now)
}

/// How long a partition has been expired as of this run. `None` if it is unexpired or on hold.
///
/// The gap between two runs counts for at most half of `removal_delay`. So at least three runs must
/// find a partition expired, and one wrong clock or restored backup cannot drop it.
/// After a hold, or a change of the policy that lets the partition go, the count begins again.
pub(super) fn expiry(
    partition: &Partition,
    rules: RemovalRules,
    now: DateTime<Utc>,
) -> Option<Expiry> {
    if !rules.has_expired(partition, now) || partition.is_held() {
        return None;
    }

    let before = rules.counted(partition, now);
    let lasted = match before {
        Some(before) => {
            // If the clock has gone back, the gap is negative and counts as zero.
            let gap = (now - before.last_seen).to_std().unwrap_or_default();
            // Rounded up, so that even the shortest delay passes.
            let longest_gap = rules.delay - rules.delay / 2;
            let counted = gap.min(longest_gap);
            before.lasted.saturating_add(counted)
        }
        None => Duration::ZERO,
    };
    Some(Expiry {
        stuck: before.and_then(|before| before.stuck),
        ..Expiry::new(lasted, now)
    })
}

/// The earliest time at which a run may remove a partition. `None` if no removal is scheduled.
pub(crate) fn removal_at(
    partition: &Partition,
    rules: RemovalRules,
    now: DateTime<Utc>,
) -> Option<DateTime<Utc>> {
    if partition.marker.is_none() || partition.is_held() {
        return None;
    }
    let by_the_calendar = rules.expires_at(partition)? + rules.delay;

    // Only the time in which runs have found the partition expired counts towards the delay.
    let lasted = expiry(partition, rules, now).map_or(Duration::ZERO, |expiry| expiry.lasted);
    let by_the_runs = now + rules.delay.saturating_sub(lasted);

    Some(by_the_calendar.max(by_the_runs))
}

/// Why a detached or half-detached partition must be attached again. `None` if it need not be.
pub(super) fn reason_to_attach(
    partition: &Partition,
    inbox: &Inbox,
    conditions: Conditions,
) -> Option<&'static str> {
    if matches!(partition.stage, Stage::Attached | Stage::Gone) || partition.marker.is_none() {
        return None;
    }
    if conditions.is_paused {
        return partition
            .is_removing()
            .then_some("maintenance was paused while this partition was being removed");
    }

    if partition.is_held() {
        Some("the partition has a retention hold")
    } else if !inbox.removal_rules().has_expired(partition, conditions.now) {
        Some("the partition was detached, but has not expired")
    } else if partition.is_removing() && !is_removal_due(partition, inbox, conditions.now) {
        Some("the partition is no longer due for removal")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{
        fixtures::*,
        inbox::{Loosening, Safeguards, Settings, TableObject},
        plan::expiry_after_hold,
    };

    /// Stores the expiry of partition 18, as an earlier run would have.
    fn record(facts: &mut Facts, lasted: Duration, last_seen: DateTime<Utc>) {
        facts.row(18).expiry = Some(Expiry::new(lasted, last_seen));
    }

    fn loosen(facts: &mut Facts, at: DateTime<Utc>) {
        let loosening = Loosening {
            former: Safeguards::default(),
            at,
            spared_until: None,
            partitions: None,
        };
        facts.change_policy(|stored| stored.loosening = Some(loosening));
    }

    /// An inbox whose partition 18 is due for removal.
    fn due(facts: Facts) -> Facts {
        facts.with(|facts| {
            facts.conditions.now = at(23, 0);
            record(facts, 23 * HOUR, at(22, 23));
        })
    }

    #[test]
    fn the_delay_counts_only_the_time_in_which_runs_found_the_partition_expired() {
        let removal_of_18 = |facts: &Facts| {
            let inbox = facts.inbox();
            removal_at(
                &inbox.partitions[0],
                inbox.removal_rules(),
                facts.conditions.now,
            )
        };
        cases! {
            given facts = Facts::guarded();
            check removal_of_18(&facts);

            facts.conditions.now = at(20, 0) => Some(at(23, 0));
            unchanged() => Some(at(23, 12));
            record(&mut facts, 3 * HOUR, at(22, 10)) => Some(at(23, 7));
            record(&mut facts, 3 * HOUR, at(22, 20)) => Some(at(23, 9));
            record(&mut facts, 99 * HOUR, at(22, 10)) => Some(at(23, 0));
            { record(&mut facts, HOUR, at(22, 1)); facts.conditions.now = at(28, 0) }
                => Some(at(28, 11));
            { record(&mut facts, 99 * HOUR, at(22, 10)); loosen(&mut facts, at(22, 9)) }
                => Some(at(23, 12));
            { record(&mut facts, HOUR, at(22, 10)); loosen(&mut facts, at(22, 9)) }
                => Some(at(23, 9));
            { record(&mut facts, 99 * HOUR, at(22, 1)); loosen(&mut facts, at(22, 2)) }
                => Some(at(23, 12));
            facts.hold(18) => None;
            facts.partition(18).comment = None => None;
            facts.function("guard").comment = None => None;
        }
    }

    #[test]
    fn a_shorter_retention_restarts_the_delay_only_of_partitions_that_had_not_expired() {
        let plan_after = |changes: &[Settings]| {
            let facts = due(Facts::guarded());
            let mut inbox = facts.inbox();
            inbox.stored.policy.keep_while = Some("open".into());
            inbox.stored.policy.on_expiry = OnExpiry::Keep;
            for settings in changes {
                inbox.change_policy(settings, at(23, 0));
            }
            brief(remove(&inbox, facts.conditions).first())
        };
        let no_condition = Settings {
            keep_while: Some(String::new()),
            ..Settings::default()
        };
        let drop = Settings {
            on_expiry: Some(OnExpiry::Drop),
            ..retention(2)
        };

        assert_eq!(plan_after(&[retention(2)]), "detach 18");
        assert_eq!(plan_after(&[retention(2), retention(1)]), "detach 18");
        assert_eq!(plan_after(&[retention(30), retention(2)]), "");
        assert_eq!(plan_after(&[drop]), "");
        // A second change does not cancel a restart that no run has applied yet.
        assert_eq!(plan_after(&[retention(30), retention(3), retention(2)]), "");
        assert_eq!(plan_after(&[no_condition, retention(2)]), "");
    }

    #[test]
    fn a_detached_partition_comes_back_if_the_configuration_keeps_it() {
        let mut facts = Facts::by_message_id().with(|facts| facts.detach(18));
        assert_eq!(facts.plan(), "");
        facts.configure_retention(30);
        assert_eq!(facts.plan(), "attach 18");
    }

    #[test]
    fn a_hold_starts_the_delay_again() {
        let mut facts = due(Facts::guarded());
        let now = facts.conditions.now;
        let removal_of_18 = |facts: &Facts| {
            let inbox = facts.inbox();
            removal_at(&inbox.partitions[0], inbox.removal_rules(), now)
        };
        assert_eq!(removal_of_18(&facts), Some(now));

        let without_hold = facts.partition(18).comment.clone();
        facts.hold(18);
        assert_eq!(removal_of_18(&facts), None);
        let held = facts.inbox();
        let rules = held.removal_rules();
        assert_eq!(expiry(&held.partitions[0], rules, now), None);

        // This is what `inboxd release` stores.
        facts.row(18).expiry = expiry_after_hold(&held.partitions[0], rules, Some(now));
        facts.partition(18).comment = without_hold;
        assert_eq!(removal_of_18(&facts), Some(now + 24 * HOUR));
    }

    #[test]
    fn a_removal_goes_on_where_it_was_interrupted() {
        cases! {
            given facts = due(Facts::guarded()).with(|facts| facts.row(18).is_removing = true);
            check brief(remove(&facts.inbox(), facts.conditions));

            unchanged() => "detach 18, drop 18";
            facts.partition(18).is_detach_pending = true => "finalize the detach of 18, drop 18";
            facts.detach(18) => "drop 18";
            facts.drop_partition(18) => "";
        }
    }

    #[test]
    fn no_detach_begins_while_a_foreign_key_references_the_partition() {
        let key = || vec![TableObject::new(&name("orders"), &id("fkey"))];
        cases! {
            given facts = due(Facts::by_message_id());
            check brief(remove(&facts.inbox(), facts.conditions));

            facts.table.incoming_foreign_keys = key() => "";
            facts.partition(18).constraints = key() => "";
            facts.partition(19).constraints = key() => "detach 18, drop 18";
            {
                facts.table.incoming_foreign_keys = key();
                facts.partition(18).is_detach_pending = true;
                facts.row(18).is_removing = true;
            } => "finalize the detach of 18, drop 18";
        }
    }

    #[test]
    fn the_reason_names_the_retention_and_keep_while() {
        cases! {
            given inbox = Facts::guarded().inbox();
            check reason_to_remove(&inbox);

            unchanged() => "the partition has expired (the retention period is 3 days)";
            inbox.stored.policy.keep_while = Some("open".into())
                => "the partition has expired (the retention period is 3 days), and is removed \
                    unless a row matches keep_while";
        }
    }

    #[test]
    fn only_a_uuid_inbox_records_how_far_it_was_removed() {
        for (facts, expected) in [
            (Facts::by_message_id(), Bound::Min),
            (due(Facts::by_message_id()), Bound::At(at(19, 0))),
            (due(Facts::guarded()), Bound::Min),
        ] {
            assert_eq!(removed_until(&facts.inbox(), facts.conditions), expected);
        }
    }
}
