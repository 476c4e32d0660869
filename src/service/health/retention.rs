//! The warnings about a retention that is unknown or was shortened.

use chrono::{DateTime, Utc};

use super::{Problem, ProblemKind};
use crate::service::{
    format,
    inbox::{Partition, Policy},
    inspect::Inbox,
    plan::removal_at,
};

pub(super) fn unknown(inbox: &Inbox) -> Option<Problem> {
    (inbox.policy().retention.is_none() && !inbox.parent.has_unreadable_policy()).then(|| {
        Problem::warning(ProblemKind::UnknownRetention, "the retention is unknown")
            .detail("No policy is stored with the table, so no day is removed.")
            .remedy(format!(
                "Store yours, as in `inboxd policy {} --retention 30d --on-expiry drop`.",
                format::inbox_flag(inbox.name())
            ))
    })
}

/// Warns that the retention was shortened. The warning lasts for the removal delay, and after that
/// while any partition that the old retention would have kept is still attached.
pub(super) fn shortened(inbox: &Inbox, now: DateTime<Utc>) -> Option<Problem> {
    let (policy, change) = (inbox.policy(), inbox.stored.shortened?);
    let former = Policy {
        retention: Some(change.from),
        ..policy.clone()
    };
    let costs = |day: &&Partition| former.retains(day, now) && !policy.retains(day, change.at);
    let removal = |day: &Partition| Some((day.range.day()?, removal_at(day, inbox, now)?));
    let days: Vec<_> = inbox.attached().filter(costs).filter_map(removal).collect();
    let detail = match days.first().zip(days.last()) {
        Some(((first, at), (last, _))) => {
            format!(
                "The messages of {first} to {last} are removed from {} on.",
                format::time(*at)
            )
        }
        None if now < change.at + policy.removal_delay => "No partition is affected yet.".into(),
        None => return None,
    };
    let summary = format!(
        "the retention was shortened from {} to {}, which costs {}",
        format::duration(change.from),
        format::duration(policy.retention?),
        format::count(days.len(), "day"),
    );
    let undo = format!(
        "inboxd policy {} --retention {}",
        format::inbox_flag(inbox.name()),
        format::duration(change.from).replace(' ', "")
    );
    let problem = Problem::warning(ProblemKind::ShortenedRetention, summary).detail(detail);
    Some(problem.remedy(format!(
        "If that was a mistake, correct the setting and run `{undo}`. Otherwise this warning ends \
         by itself."
    )))
}
