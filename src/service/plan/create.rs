//! Plans the creation of missing partitions, and chooses their names.

use chrono::{DateTime, Utc};

use super::{Action, Conditions, Phase, Step, Target, expire::reason_to_attach};
use crate::service::inbox::{
    Bound, Day, Inbox, Partition, PartitionBy, QualifiedName, Range, Stage,
};

/// Plans the partitions that inserts need now and in the next days.
pub(super) fn create(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let needed = needed(inbox, conditions.now);
    let taken: Vec<Range> = inbox
        .partitions
        .iter()
        .filter(|partition| keeps_its_range(partition, inbox, conditions))
        .map(|partition| partition.range)
        .collect();

    let mut steps = Vec::new();
    let mut next = needed.from;
    while let Bound::At(from) = next
        && needed.contains(from)
    {
        if let Some(range) = taken.iter().find(|range| range.contains(from)) {
            next = range.to;
            continue;
        }

        let range = free_range(from, &taken);
        let partition = free_name(inbox, from);
        let reason = if from <= conditions.now {
            "inserts need it now"
        } else {
            "inserts need it soon"
        };
        let action = Action::Create(Target { partition, range });
        steps.push(Step::new(inbox, Phase::Provide, action, reason));
        next = range.to;
    }
    steps
}

/// The period that must be covered by partitions.
fn needed(inbox: &Inbox, now: DateTime<Utc>) -> Range {
    let policy = inbox.policy();
    let today = Day::containing(now);

    let first = if let Some(guard) = &inbox.guard {
        today.max(guard.open.first_open)
    } else if inbox.partition_by == PartitionBy::MessageId
        && let Some(retention) = policy.retention
    {
        // The id chooses the partition, and a message may arrive long after its id was made.
        Day::containing(now - retention)
    } else {
        today
    };
    let last = today.plus(policy.ahead.into()).max(first);

    Range {
        from: Bound::At(first.start()).max(inbox.stored.removed_until),
        to: Bound::At(last.end()),
    }
}

/// Whether no new partition may be created in the range of this one.
fn keeps_its_range(partition: &Partition, inbox: &Inbox, conditions: Conditions) -> bool {
    match partition.stage {
        Stage::Attached | Stage::Detaching(_) => true,
        Stage::Detached(_) => {
            partition.is_detached_and_unmarked()
                || reason_to_attach(partition, inbox, conditions).is_some()
        }
        // Do not recreate a dropped past partition: an empty one would hide the loss of its rows.
        Stage::Gone => partition.range.ends_by(inbox.insert_time(conditions.now)),
    }
}

/// The range from `from` until midnight UTC, or until a taken range that begins before that.
fn free_range(from: DateTime<Utc>, taken: &[Range]) -> Range {
    let mut free = Range::new(from, Day::containing(from).end());
    for range in taken {
        if range.from > free.from {
            free.to = free.to.min(range.from);
        }
    }
    free
}

/// Names a new partition `inbox_2026_12_22`. Its start time is appended (`…_1500`) if that name is
/// taken, or if the partition does not start at midnight.
fn free_name(inbox: &Inbox, from: DateTime<Utc>) -> QualifiedName {
    let day = Day::containing(from);
    let name = inbox.object_names().partition(day);
    let is_taken = inbox.abandoned_days.contains(&name)
        || inbox
            .partitions
            .iter()
            .any(|other| other.name == name && other.stage != Stage::Gone);

    if from == day.start() && !is_taken {
        name
    } else {
        name.with_suffix(&from.format("%H%M").to_string())
    }
}
