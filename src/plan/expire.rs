//! When a partition expires, and when it may be removed.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Step, with_range};
use crate::inbox::{Expiry, InboxState, OnExpiry, Partition, Place, Policy, Range};

/// The removal of what has expired, also if an earlier run got halfway.
pub(super) fn remove(state: &InboxState, policy: &Policy, now: DateTime<Utc>) -> Vec<Step> {
    let hours = policy.retention.as_secs() / 3_600;
    let retention = if hours.is_multiple_of(24) {
        format!("{} days", hours / 24)
    } else {
        format!("{hours} hours")
    };
    let reason = format!("expired; messages are remembered for {retention}");
    let last = match policy.on_expiry {
        OnExpiry::Drop => Action::Drop,
        OnExpiry::Keep => Action::Release,
    };
    let mut steps = Vec::new();
    for (partition, range) in with_range(state) {
        let is_due = removal_at(partition, policy, now).is_some_and(|at| at <= now);
        let actions: &[Action] = match partition.place {
            Place::Attached if is_due => &[Action::Detach, last],
            Place::Detached | Place::Pending if partition.removing && is_due => &[last],
            _ => &[],
        };
        steps.extend(
            actions
                .iter()
                .map(|action| Step::new(state, *action, &partition.table, range, &*reason)),
        );
    }
    steps
}

/// Whether messages of this range must still be remembered.
pub(crate) fn is_retained(range: Range, policy: &Policy, now: DateTime<Utc>) -> bool {
    !range.ends_by(now - policy.retention)
}

/// How long a partition has been found expired after this run. `None` while it is retained.
///
/// The time between two runs counts for at most half of the removal delay. A clock that leaps, or a restored backup, can
/// therefore not use up the delay at once.
pub(crate) fn expiry(partition: &Partition, policy: &Policy, now: DateTime<Utc>) -> Option<Expiry> {
    if is_retained(partition.range?, policy, now) {
        return None;
    }
    let half = TimeDelta::from_std(policy.removal_delay / 2).unwrap_or(TimeDelta::MAX);
    let lasted = partition.expiry.map_or(TimeDelta::zero(), |before| {
        before.lasted + (now - before.seen).clamp(TimeDelta::zero(), half)
    });
    Some(Expiry { lasted, seen: now })
}

/// When a run may remove a partition, if every run until then finds it expired. `None` if nothing removes it.
pub(crate) fn removal_at(
    partition: &Partition,
    policy: &Policy,
    now: DateTime<Utc>,
) -> Option<DateTime<Utc>> {
    if !partition.managed || partition.hold.is_some() {
        return None;
    }
    let expires_at = partition.range?.to? + policy.retention;
    let delay = TimeDelta::from_std(policy.removal_delay).ok()?;
    Some(match expiry(partition, policy, now) {
        Some(expiry) => now + (delay - expiry.lasted).max(TimeDelta::zero()),
        None => expires_at + delay,
    })
}
