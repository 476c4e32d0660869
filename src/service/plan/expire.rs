//! Decides when a partition has expired, and when it may be removed.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{Action, Conditions, Phase, Step};
use crate::service::{
    format,
    inbox::{Bound, Expiry, Inbox, OnExpiry, Partition, PartitionBy, Policy, Stage},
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
            let reason = "its detach was interrupted";
            steps.push(step(Action::Finalize(partition.into()), reason));
        }
    }

    let reason = reason_to_remove(inbox.policy());
    for partition in removable(inbox, conditions) {
        if partition.stage == Stage::Attached {
            steps.push(step(Action::Detach(partition.into()), &reason));
        }
        let action = match inbox.policy().on_expiry {
            OnExpiry::Drop => Action::Drop(partition.into()),
            OnExpiry::Keep => Action::Keep(partition.into()),
        };
        steps.push(step(action, &reason));
    }
    steps
}

fn reason_to_remove(policy: &Policy) -> String {
    let retention = format::duration(policy.retention.unwrap_or_default());
    let mut reason = format!("expired; messages are remembered for {retention}");
    if policy.keep_while.is_some() {
        reason.push_str(", or longer if a row matches keep_while");
    }
    reason
}

/// The partitions that this run removes. One that a person has detached is never among them.
fn removable(inbox: &Inbox, conditions: Conditions) -> impl Iterator<Item = &Partition> {
    inbox.partitions.iter().filter(move |partition| {
        conditions.clocks_agree
            && (partition.stage == Stage::Attached || partition.is_removing())
            && is_due(partition, inbox, conditions.now)
    })
}

/// For a UUIDv7 inbox, the end of the newest partition that this run or an earlier one removes.
pub(crate) fn removed_until(inbox: &Inbox, conditions: Conditions) -> Bound {
    if inbox.partition_by != PartitionBy::MessageId {
        return inbox.stored.removed_until;
    }
    removable(inbox, conditions)
        .map(|day| day.range.to)
        .fold(inbox.stored.removed_until, Ord::max)
}

fn is_due(partition: &Partition, inbox: &Inbox, now: DateTime<Utc>) -> bool {
    removal_at(partition, inbox, now).is_some_and(|at| at <= now)
}

/// How long a partition has been expired as of this run. `None` if it is unexpired or on hold.
///
/// The gap between two runs counts for at most half of `removal_delay`. So at least three runs must
/// find a partition expired, and one wrong clock or restored backup cannot drop it.
pub(crate) fn expiry(partition: &Partition, policy: &Policy, now: DateTime<Utc>) -> Option<Expiry> {
    if policy.retains(partition, now) || partition.is_held() {
        return None;
    }

    let lasted = match partition.expiry {
        Some(before) => {
            let gap = (now - before.last_seen).to_std().unwrap_or_default();
            let counted = gap.min(policy.removal_delay / 2);
            before.lasted.saturating_add(counted)
        }
        None => Duration::ZERO,
    };
    Some(Expiry {
        lasted,
        last_seen: now,
    })
}

/// The earliest time at which a run may remove a partition. `None` if no removal is scheduled.
pub(crate) fn removal_at(
    partition: &Partition,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Option<DateTime<Utc>> {
    if partition.marker.is_none() || partition.is_held() {
        return None;
    }
    let policy = inbox.policy();
    let by_the_calendar = policy.expires_at(partition)? + policy.removal_delay;

    // Only the time in which runs have found the partition expired counts towards the delay.
    let lasted = expiry(partition, policy, now).map_or(Duration::ZERO, |expiry| expiry.lasted);
    let by_the_runs = now + policy.removal_delay.saturating_sub(lasted);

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
            .then_some("maintenance was paused during its removal");
    }

    if partition.is_held() {
        Some("it is on hold")
    } else if inbox.policy().retains(partition, conditions.now) {
        Some("it was detached but is still needed")
    } else if partition.is_removing() && !is_due(partition, inbox, conditions.now) {
        Some("its removal is no longer due")
    } else {
        None
    }
}
