//! Plans the creation of missing partitions, and chooses their names.

use chrono::{DateTime, Utc};

use super::{Action, Conditions, Phase, Step, Target, expire::reason_to_attach};
use crate::service::{
    inbox::{Bound, Day, Partition, PartitionBy, QualifiedName, Range, Stage},
    inspect::Inbox,
};

/// Plans the partitions that inserts need now and in the next days. None extends past midnight UTC.
pub(super) fn create(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let now = conditions.now;
    let (first, end) = needed(inbox, conditions);
    let covers_its_range = |partition: &&Partition| {
        // Do not recreate a dropped past partition: an empty one would hide the loss of its rows.
        let is_lost =
            partition.stage == Stage::Gone && partition.range.ends_by(inbox.insert_time(now));
        matches!(partition.stage, Stage::Attached | Stage::Detaching(_))
            || is_lost
            || partition.is_detached_and_unmarked()
            || reason_to_attach(partition, inbox, conditions).is_some()
    };
    let present = inbox.partitions.iter().filter(covers_its_range);
    let present = Vec::from_iter(present.map(|day| day.range));
    let mut steps = Vec::new();
    let mut next = first;
    while let Some(from) = next.instant().filter(|from| *from < end) {
        if let Some(range) = present.iter().find(|range| range.contains(from)) {
            next = range.to;
            continue;
        }
        let later_starts = present
            .iter()
            .map(|range| range.from)
            .filter(|start| *start > next);
        let range = Range {
            from: next,
            to: later_starts.fold(Bound::At(Day::containing(from).end()), Ord::min),
        };
        let reason = if from <= now {
            "inserts need it now"
        } else {
            "inserts need it soon"
        };
        let target = Target {
            partition: free_name(inbox, from),
            range,
        };
        steps.push(Step::new(
            inbox,
            Phase::Provide,
            Action::Create(target),
            reason,
        ));
        next = range.to;
    }
    steps
}

/// The start and the end of the period that must be covered by partitions.
fn needed(inbox: &Inbox, conditions: Conditions) -> (Bound, DateTime<Utc>) {
    let (policy, now) = (inbox.policy(), conditions.now);
    let today = Day::containing(now);
    let first = match (&inbox.guard, inbox.partition_by, policy.retention) {
        (Some(guard), ..) => today.max(guard.open.first_open),
        (_, PartitionBy::MessageId, Some(retention)) => Day::containing(now - retention),
        _ => today,
    };
    let last = today.plus(policy.ahead.into()).max(first);
    (
        Bound::At(first.start()).max(inbox.stored.removed_until),
        last.end(),
    )
}

/// Names a new partition `inbox_2026_12_22`. Its start time is appended (`…_1500`) if that name is
/// taken, or if the partition does not start at midnight.
fn free_name(inbox: &Inbox, from: DateTime<Utc>) -> QualifiedName {
    let day = Day::containing(from);
    let name = inbox.object_names().partition(day);
    let uses_name = |other: &Partition| other.name == name && other.stage != Stage::Gone;
    let is_taken = inbox.partitions.iter().any(uses_name) || inbox.abandoned_days.contains(&name);
    if day.start() == from && !is_taken {
        return name;
    }
    name.with_suffix(&from.format("%H%M").to_string())
}
