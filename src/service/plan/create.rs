//! Plans the creation of missing partitions, and chooses their names.

use chrono::{DateTime, Utc};

use super::{Action, Conditions, Phase, Step, Target, expire::reason_to_attach};
use crate::service::inbox::{
    Bound, Day, Inbox, Partition, PartitionBy, QualifiedName, Range, Stage,
};

/// Plans the partitions that inserts need now and in the next days.
pub(super) fn create(inbox: &Inbox, conditions: Conditions) -> Vec<Step> {
    let needed = needed_range(inbox, conditions.now);
    let taken: Vec<Range> = inbox
        .partitions
        .iter()
        .filter_map(|partition| occupied_range(partition, inbox, conditions))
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
            "inserts need this partition now"
        } else {
            "inserts will need this partition soon"
        };
        let action = Action::Create(Target { partition, range });
        steps.push(Step::new(inbox, Phase::Provide, action, reason));
        next = range.to;
    }
    steps
}

/// The period that must be covered by partitions.
fn needed_range(inbox: &Inbox, now: DateTime<Utc>) -> Range {
    let policy = inbox.policy();
    let today = Day::containing(now);

    let first = if let Some(guard) = &inbox.guard {
        // After the clock has stepped back, today may be closed. Inserts use the first open day.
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

    // A partition that was removed is never created again, even after the retention was raised.
    Range {
        from: Bound::At(first.start()).max(inbox.stored.removed_until),
        to: Bound::At(last.end()),
    }
}

/// The part of a partition's range in which no new partition may be created.
fn occupied_range(partition: &Partition, inbox: &Inbox, conditions: Conditions) -> Option<Range> {
    let range = partition.range;
    match partition.stage {
        Stage::Attached | Stage::Detaching(_) => Some(range),
        Stage::Detached(_) => {
            let may_return = partition.is_detached_and_unmarked()
                || reason_to_attach(partition, inbox, conditions).is_some();
            may_return.then_some(range)
        }
        // The past days of a dropped partition are not created again: their duplicates would pass.
        Stage::Gone => {
            let today = Day::containing(inbox.insert_time(conditions.now));
            let to = range.to.min(Bound::At(today.start()));
            (range.from < to).then_some(Range { to, ..range })
        }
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
    let is_taken = inbox.abandoned_partitions.contains(&name)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    fn created(facts: &Facts) -> Vec<Step> {
        create(&facts.inbox(), facts.conditions)
    }

    #[test]
    fn the_partitions_that_inserts_need_are_created_and_a_lost_partition_is_not() {
        cases! {
            given facts = Facts::guarded();
            check brief(created(&facts));

            facts.conditions.now = at(23, 0) => "create 25";
            facts.conditions.now = at(27, 0) => "create 27, create 28, create 29";
            facts.conditions.now = at(10, 0) => "";
            facts.change_policy(|stored| stored.policy.ahead = 4) => "create 25, create 26";
            facts.drop_partition(21) => "";
            facts.drop_partition(22) => "create 22";
            facts.drop_partition(23) => "create 23";
            facts.detach(23) => "";
            { facts.detach(22); facts.partition(22).comment = None } => "";
            { facts.detach(23); facts.partition(23).comment = None } => "create 23_0000";
            facts.function("guard").comment = None => "";
        }
    }

    #[test]
    fn a_uuid_inbox_gets_past_partitions_unless_it_has_had_them_before() {
        let longer = Facts::by_message_id().with(|facts| {
            facts.change_policy(|stored| stored.policy.retention = Some(6 * DAY));
        });
        cases! {
            given facts = longer.clone();
            check brief(created(&facts));

            unchanged() => "create 16, create 17";
            { facts.table.partition_relations.clear(); facts.rows.clear(); facts.copy = None }
                => "create 22, create 23, create 24";
            facts.drop_partition(20) => "create 16, create 17";
            facts.change_policy(|stored| stored.removed_until = Bound::At(at(17, 0)))
                => "create 17";
        }
    }

    #[test]
    fn a_new_partition_fills_exactly_the_gap_that_other_partitions_leave() {
        let taken = [
            Range::new(at(22, 0), at(22, 3)),
            Range::new(at(22, 15), at(22, 18)),
        ];
        assert_eq!(
            free_range(at(22, 3), &taken),
            Range::new(at(22, 3), at(22, 15))
        );
        assert_eq!(
            free_range(at(22, 18), &taken),
            Range::new(at(22, 18), at(23, 0))
        );
    }

    #[test]
    fn the_reason_shows_whether_inserts_already_need_the_partition() {
        cases! {
            given facts = Facts::guarded();
            check created(&facts)[0].reason;

            facts.drop_partition(22) => "inserts need this partition now";
            facts.drop_partition(23) => "inserts will need this partition soon";
        }
    }
}
