//! When a partition expires, and when its removal delay is over.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{Action, Conditions, Phase, Step};
use crate::{
    format,
    inbox::{Bound, Expiry, OnExpiry, Partition, PartitionBy, Policy, Stage},
    inspect::Inbox,
};

/// Removes the expired partitions, also if an earlier run got halfway.
pub(super) fn remove(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let step = |action, reason: &str| Step::new(inbox, Phase::Remove, action, reason);
    let mut steps = Vec::new();
    // PostgreSQL allows one pending detach at a time, so it comes first.
    for partition in &inbox.partitions {
        if matches!(partition.stage, Stage::Detaching(_))
            && reason_to_attach(partition, inbox, conditions).is_none()
        {
            steps.push(step(
                Action::Finalize(partition.into()),
                "its detach was interrupted",
            ));
        }
    }
    let retention = format::duration(inbox.policy().retention.unwrap_or_default());
    let reason = format!("expired; messages are remembered for {retention}");
    let last_action = match inbox.policy().on_expiry {
        OnExpiry::Drop => Action::Drop,
        OnExpiry::Keep => Action::Keep,
    };
    for partition in removable(inbox, conditions) {
        if partition.stage == Stage::Attached {
            steps.push(step(Action::Detach(partition.into()), &reason));
        }
        steps.push(step(last_action(partition.into()), &reason));
    }
    steps
}

fn removable(inbox: &Inbox, conditions: Conditions) -> impl Iterator<Item = &Partition> {
    inbox.partitions.iter().filter(move |partition| {
        conditions.clocks_agree
            && (partition.stage == Stage::Attached || partition.is_removing())
            && is_due(partition, inbox, conditions.now)
    })
}

/// The end of the latest UUIDv7 day that is removed, by an earlier run or by this one.
pub(crate) fn removed_until(inbox: &Inbox, conditions: Conditions) -> Bound {
    if inbox.partition_by != PartitionBy::MessageId {
        return inbox.stored.removed_until;
    }
    let ends = removable(inbox, conditions).map(|day| day.range.to);
    ends.fold(inbox.stored.removed_until, Ord::max)
}

fn is_due(partition: &Partition, inbox: &Inbox, now: DateTime<Utc>) -> bool {
    removal_at(partition, inbox, now).is_some_and(|at| at <= now)
}

/// How long a partition has been found expired after this run. `None` if it is retained or held.
///
/// The time between two runs counts for at most half of the removal delay. So a clock that leaps,
/// or a restored backup, cannot use up the delay at once.
pub(crate) fn expiry(partition: &Partition, policy: &Policy, now: DateTime<Utc>) -> Option<Expiry> {
    if policy.retains(partition, now) || partition.is_held() {
        return None;
    }
    let lasted = partition.expiry.map_or(Duration::ZERO, |before| {
        let since = (now - before.last_seen).to_std().unwrap_or_default();
        before
            .lasted
            .saturating_add(since.min(policy.removal_delay / 2))
    });
    Some(Expiry {
        lasted,
        last_seen: now,
    })
}

/// When a run may remove a partition, if every run until then finds it expired. `None` if never.
pub(crate) fn removal_at(
    partition: &Partition,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Option<DateTime<Utc>> {
    if partition.marker.is_none() || partition.is_held() {
        return None;
    }
    let policy = inbox.policy();
    let lasted = expiry(partition, policy, now).map_or(Duration::ZERO, |expiry| expiry.lasted);
    let earliest = policy.expires_at(partition)? + policy.removal_delay;
    Some(earliest.max(now + policy.removal_delay.saturating_sub(lasted)))
}

/// Why a partition that is detached, or being detached, must stay.
pub(super) fn reason_to_attach(
    partition: &Partition,
    inbox: &Inbox,
    conditions: Conditions,
) -> Option<&'static str> {
    let Conditions { now, is_paused, .. } = conditions;
    if matches!(partition.stage, Stage::Attached | Stage::Gone) || partition.marker.is_none() {
        None
    } else if is_paused {
        partition
            .is_removing()
            .then_some("maintenance was paused during its removal")
    } else if partition.is_held() {
        Some("it is on hold")
    } else if inbox.policy().retains(partition, now) {
        Some("it was detached but is still needed")
    } else {
        (partition.is_removing() && !is_due(partition, inbox, now))
            .then_some("its removal is no longer due")
    }
}
