//! The warnings about a retention that is unknown or was shortened.

use std::time::Duration;

use chrono::{DateTime, Utc};

use super::{Problem, ProblemKind};
use crate::service::{
    format,
    inbox::{Day, Inbox, Policy},
    plan::removal_at,
    run::command::Command,
};

/// A day that is removed earlier than the former retention would have removed it.
struct EarlyRemoval {
    day: Day,
    at: DateTime<Utc>,
}

/// Warns if no retention is stored. An unreadable policy is reported as a defect instead.
pub(super) fn unknown_retention_problem(inbox: &Inbox, inboxd: &Command) -> Option<Problem> {
    if inbox.policy().retention.is_some() || inbox.parent.has_unreadable_policy() {
        return None;
    }

    let example = inboxd
        .with("policy")
        .with_inbox(inbox.name())
        .with("--retention 30d --on-expiry drop");
    let problem = Problem::warning(ProblemKind::UnknownRetention, "the retention is unknown")
        .detail("No policy is stored with the table, so no day is removed.")
        .remedy(format!("Store yours, as in {example}."));
    Some(problem)
}

/// Warns that the retention was shortened. The warning lasts for the removal delay, and after that
/// while any partition that the old retention would have kept is still attached.
pub(super) fn shortened_retention_problem(
    inbox: &Inbox,
    now: DateTime<Utc>,
    inboxd: &Command,
) -> Option<Problem> {
    let policy = inbox.policy();
    let change = inbox.stored.shortened?;
    let removals = early_removals(inbox, change.from, change.at, now);

    let detail = if let (Some(first), Some(last)) = (removals.first(), removals.last()) {
        format!(
            "The messages of {} to {} are removed from {} on.",
            first.day,
            last.day,
            format::time(first.at)
        )
    } else if now < change.at + policy.removal_delay {
        "No partition is affected yet.".to_owned()
    } else {
        return None;
    };
    let retention = policy.retention?;
    let summary = format!(
        "the retention was shortened from {} to {}, which costs {}",
        format::duration(change.from),
        format::duration(retention),
        format::count(removals.len(), "day"),
    );
    let undo = inboxd
        .with("policy")
        .with_inbox(inbox.name())
        .with("--retention")
        .with(format::duration_argument(change.from));

    let problem = Problem::warning(ProblemKind::ShortenedRetention, summary)
        .detail(detail)
        .remedy(format!(
            "If that was a mistake, correct the setting and run {undo}. Otherwise this warning \
             ends by itself."
        ));
    Some(problem)
}

/// Returns the attached days that expired through the change, and would otherwise still be kept.
fn early_removals(
    inbox: &Inbox,
    former_retention: Duration,
    changed_at: DateTime<Utc>,
    now: DateTime<Utc>,
) -> Vec<EarlyRemoval> {
    let policy = inbox.policy();
    let former_policy = Policy {
        retention: Some(former_retention),
        ..policy.clone()
    };

    let mut removals = Vec::new();
    for partition in inbox.attached() {
        let would_be_kept = former_policy.retains(partition, now);
        let was_expired_at_change = !policy.retains(partition, changed_at);
        if would_be_kept
            && was_expired_at_change
            && let Some(day) = partition.range.day()
            && let Some(at) = removal_at(partition, inbox, now)
        {
            removals.push(EarlyRemoval { day, at });
        }
    }
    removals
}
