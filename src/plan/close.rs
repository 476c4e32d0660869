//! When past days are closed for inserts and enter the guard's filter, and when they are opened again.

use chrono::{DateTime, TimeDelta, Utc};

use super::{Action, Step};
use crate::inbox::{Day, InboxState, PartitionBy, Policy, Range};

/// An hour after midnight, handlers that began before it have ended, as have small steps of the clock.
const CLOSE_AFTER: TimeDelta = TimeDelta::hours(1);

/// Lets the guard search past days again, and accept rows there.
pub(super) fn reopen(state: &InboxState, now: DateTime<Utc>) -> Option<Step> {
    let unknown = state.attached().filter(|partition| !partition.filtered);
    let hidden = unknown
        .filter_map(|partition| partition.range)
        .filter(|range| state.guard.hides(*range));
    let (from, reason) = match hidden.map(|range| range.from.unwrap_or_default()).min() {
        Some(from) => (
            from,
            "the filter does not know a partition that was attached",
        ),
        None if state.guard.first_open.is_some_and(|first| now < first) => (
            Day::containing(now).start(),
            "the clock stepped back into a closed day",
        ),
        None => return None,
    };
    let range = Range {
        from: Some(from),
        to: state.guard.first_open,
    };
    Some(Step::new(
        state,
        Action::Reopen,
        &state.table.to_string(),
        range,
        reason,
    ))
}

/// Closes the past days, if they are not in the filter yet.
pub(super) fn filter(state: &InboxState, policy: &Policy, now: DateTime<Utc>) -> Option<Step> {
    let end = Day::containing(now - CLOSE_AFTER).start();
    let is_new = state.guard.first_unfiltered.is_none_or(|first| first < end);
    if policy.partition_by == PartitionBy::MessageId || !is_new {
        return None;
    }
    let range = Range {
        from: state.guard.first_unfiltered,
        to: Some(end),
    };
    let reason = "inserts can skip past partitions";
    Some(Step::new(
        state,
        Action::Filter,
        &state.table.to_string(),
        range,
        reason,
    ))
}
