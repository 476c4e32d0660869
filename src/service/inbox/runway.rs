//! The times for which an inbox has partitions: how far ahead, and how far back.

use chrono::{DateTime, Utc};

use super::{Bound, Day, Inbox, Partition, PartitionBy, Range, Stage};

impl Inbox {
    /// When the partitions created in advance run out, `now` at the earliest. `None` if they never
    /// do, as when an undo has pinned all inserts to one partition.
    pub(crate) fn runway_end(&self, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        if self.is_pinned() {
            return None;
        }

        // The partitions are sorted, so `end` advances until the first gap between them.
        let mut end = Bound::At(self.insert_time(now));
        for partition in self.attached() {
            if partition.range.from <= end {
                end = end.max(partition.range.to);
            }
        }

        // A partition is of no use until the guard has opened its day.
        if let Some(last_day) = self.last_open_day() {
            end = end.min(Bound::At(last_day.end()));
        }
        end.max(Bound::At(now)).instant()
    }

    /// Whether a message that is inserted now has a partition to go to.
    pub(crate) fn accepts_messages(&self, now: DateTime<Utc>) -> bool {
        // A constraint can keep new messages out of a default partition.
        self.parent
            .default_partition()
            .is_some_and(|default| default.constraints.is_empty())
            || self
                .attached()
                .any(|partition| partition.range.contains(self.insert_time(now)))
    }

    /// The time from which a UUIDv7 inbox accepts all ids up to `now`. `None` for any other inbox,
    /// and if the ids of `now` are rejected too.
    pub(crate) fn accepts_ids_from(&self, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        if self.partition_by != PartitionBy::MessageId || !self.accepts_messages(now) {
            return None;
        }
        if self.parent.default_partition().is_some() {
            return Some(DateTime::UNIX_EPOCH);
        }

        let ranges: Vec<Range> = self.attached().map(|partition| partition.range).collect();
        let mut from = ranges.iter().find(|range| range.contains(now))?.from;
        for range in ranges.iter().rev() {
            if range.to == from {
                from = range.from;
            }
        }
        Some(from.instant().unwrap_or(DateTime::UNIX_EPOCH))
    }

    /// The start of the unbroken series of complete partitions that ends with the present one.
    pub(crate) fn remembers_from(&self, now: DateTime<Utc>) -> Bound {
        let mut from = Bound::At(self.insert_time(now));
        for partition in self.partitions.iter().rev() {
            let is_complete = partition.stage == Stage::Attached && !partition.is_damaged();
            if is_complete && partition.range.to >= from {
                from = from.min(partition.range.from);
            }
        }
        from
    }

    /// A time within the partition that a message inserted at `now` goes to.
    pub(crate) fn insert_time(&self, now: DateTime<Utc>) -> DateTime<Utc> {
        match &self.guard {
            Some(guard) => guard.open.current(Day::containing(now)).start(),
            None => now,
        }
    }

    /// Whether inserts have reached this partition, so that it may have rows.
    pub(crate) fn has_begun(&self, partition: &Partition, now: DateTime<Utc>) -> bool {
        partition.range.from <= Bound::At(self.insert_time(now))
    }
}

#[cfg(test)]
mod tests {
    use crate::service::fixtures::*;

    #[test]
    fn the_runway_ends_at_the_first_day_that_is_missing_or_not_open() {
        cases! {
            given facts = Facts::guarded();
            check facts.inbox().runway_end(facts.conditions.now);

            unchanged() => Some(at(25, 0));
            facts.drop_partition(23) => Some(at(23, 0));
            facts.detach(22) => Some(at(22, 12));
            facts.table.partition_relations.push(partition(25)) => Some(at(25, 0));
            facts.conditions.now = at(28, 6) => Some(at(28, 6));
            facts.change_guard(|state| state.is_pinned = true) => None;
        }
    }

    #[test]
    fn a_guarded_inbox_accepts_messages_beyond_its_last_day_and_a_uuid_inbox_does_not() {
        cases! {
            given facts = Facts::guarded();
            check facts.inbox().accepts_messages(facts.conditions.now);

            facts.conditions.now = at(28, 0) => true;
            facts.detach(22) => false;
        }
        cases! {
            given facts = Facts::by_message_id();
            check facts.inbox().accepts_messages(facts.conditions.now);

            unchanged() => true;
            facts.conditions.now = at(25, 0) => false;
            { facts.conditions.now = at(25, 0); facts.partition(18).bound = Some("DEFAULT".into()) }
                => true;
        }
    }

    #[test]
    fn a_uuidv7_inbox_accepts_ids_from_the_end_of_its_last_gap() {
        cases! {
            given facts = Facts::by_message_id();
            check facts.inbox().accepts_ids_from(facts.conditions.now);

            unchanged() => Some(at(18, 0));
            facts.drop_partition(20) => Some(at(21, 0));
            facts.detach(21) => Some(at(22, 0));
            facts.drop_partition(22) => None;
            facts.drop_partition(23) => Some(at(18, 0));
        }
        assert_eq!(Facts::guarded().inbox().accepts_ids_from(at(22, 12)), None);
    }
}
