//! Which partitions are missing, and their names.

use chrono::{DateTime, Utc};

use super::{Action, Step, is_retained, with_range};
use crate::inbox::{Day, InboxState, Partition, PartitionBy, Place, Policy, Range};

/// The partitions that inserts need, now and in the next days.
pub(super) fn create(
    state: &InboxState,
    policy: &Policy,
    now: DateTime<Utc>,
) -> impl Iterator<Item = Step> {
    missing_ranges(state, policy, now)
        .into_iter()
        .map(move |range| {
            let name = state.table.sibling(&free_name(state, range, now));
            let reason = if range.contains(now) {
                "inserts need it now"
            } else {
                "inserts need it soon"
            };
            Step::new(state, Action::Create, &name, range, reason)
        })
}

/// The ranges that need a partition and have none, cut at UTC midnights.
fn missing_ranges(state: &InboxState, policy: &Policy, now: DateTime<Utc>) -> Vec<Range> {
    let today = Day::containing(now);
    let first = match policy.partition_by {
        PartitionBy::ProcessedAt => today,
        PartitionBy::MessageId => Day::containing(now - policy.retention),
    };
    let end = today.plus(policy.ahead.into()).end();
    let mut covered: Vec<Range> = with_range(state)
        .filter(|(partition, range)| match partition.place {
            Place::Attached | Place::Pending => true,
            // It is attached in this run.
            Place::Detached => partition.managed && is_retained(*range, policy, now),
            Place::Gone => false,
        })
        .map(|(_, range)| range)
        .collect();
    covered.sort_by_key(|range| range.from);
    let mut missing = Vec::new();
    let mut at = first.start();
    for range in covered {
        cut_at_midnights(at, range.from.unwrap_or(at).min(end), &mut missing);
        at = range.to.map_or(end, |to| to.max(at));
    }
    cut_at_midnights(at, end, &mut missing);
    missing
}

fn cut_at_midnights(mut from: DateTime<Utc>, to: DateTime<Utc>, ranges: &mut Vec<Range>) {
    while from < to {
        let next = Day::containing(from).end().min(to);
        ranges.push(Range::new(from, next));
        from = next;
    }
}

/// `inbox_2026_12_22`, or with the time behind it if a partition of that name holds something else.
fn free_name(state: &InboxState, range: Range, now: DateTime<Utc>) -> String {
    let from = range.from.unwrap_or_default();
    let name = state.table.partition(Day::containing(from));
    // The record of a past partition that vanished still uses its name.
    let is_taken = |other: &Partition| {
        other.place != Place::Gone || other.range.is_some_and(|range| range.ends_by(now))
    };
    let taken = |name: &str| {
        state
            .partitions
            .iter()
            .any(|other| other.name == name && is_taken(other))
    };
    let at_midnight = Day::containing(from).start() == from;
    if at_midnight && !taken(&name) {
        name
    } else {
        format!("{name}_{}", from.format("%H%M"))
    }
}
