//! An inbox at one moment: its table, its policy, its partitions, its guard and its defects.

use std::{collections::BTreeSet, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    BYPASSED, Bound, Column, DAY_COLUMN, Day, Defect, Doubled, Filter, FilterProgress, GuardDefect,
    GuardState, Identifier, Key, ObjectNames, Owner, Parent, Partition, PartitionBy, Policy,
    QualifiedName, Range, Relation, RemovalRules, ReplicaIdentity, Safeguards, Settings, Stage,
    StoredPolicy,
};

/// Everything that the planner and the health checks know about one inbox.
#[derive(Debug, Clone)]
pub(crate) struct Inbox {
    pub(crate) parent: Parent,
    pub(crate) partition_by: PartitionBy,
    pub(crate) key: Key,
    /// The stored policy with its bookkeeping brought up to date. The next run stores the result.
    pub(crate) stored: StoredPolicy,
    /// The names that the inbox had before, and that consumers may still use.
    pub(crate) former_names: BTreeSet<QualifiedName>,
    /// What the configuration of this process keeps, whatever the stored policy says.
    pub(crate) configured: Safeguards,
    /// The setting `schedule.lock_timeout` of this process. `None` for the default.
    pub(crate) lock_timeout: Option<Duration>,
    /// The partitions, sorted by range. A default partition is not included.
    pub(crate) partitions: Vec<Partition>,
    /// Detached partitions of any inbox that lost inboxd's comment. Their names are still taken.
    pub(crate) abandoned_partitions: Vec<QualifiedName>,
    pub(crate) guard: Option<GuardState>,
    pub(crate) defects: Vec<Defect>,
    pub(crate) doubled: Doubled,
    /// Whether a test insert was accepted as new, and no test has passed since.
    pub(crate) has_failed_test: bool,
    /// Whether the inbox has come from a dump since a run last recorded its partitions.
    pub(crate) is_from_dump: bool,
}

impl Inbox {
    /// Describes the inbox that a table will be after `init` or `adopt`.
    pub(crate) fn planned(
        mut table: Parent,
        key: Key,
        mut stored: StoredPolicy,
        settings: &Settings,
    ) -> Self {
        let partition_by = settings.partition_by.unwrap_or_default();
        table.range_column = match partition_by {
            PartitionBy::InboxDay => Some(Identifier(DAY_COLUMN.into())),
            PartitionBy::MessageId => table.range_column.take().or_else(|| key.id_column()),
        };
        stored.policy = settings.apply_to_new(&stored.policy);
        stored.key = key.names();

        Self {
            parent: table,
            partition_by,
            key,
            stored,
            former_names: BTreeSet::new(),
            configured: Safeguards::default(),
            lock_timeout: None,
            partitions: Vec::new(),
            abandoned_partitions: Vec::new(),
            guard: None,
            defects: Vec::new(),
            doubled: Doubled::default(),
            has_failed_test: false,
            is_from_dump: false,
        }
    }

    /// Describes the table that `inboxd init` will create, whose key is `message_id uuid`.
    pub(crate) fn with_default_table(
        stored: StoredPolicy,
        settings: &Settings,
        owner: Identifier,
    ) -> Self {
        let id = Column {
            name: Identifier("message_id".into()),
            base_type: QualifiedName {
                schema: "pg_catalog".into(),
                name: "uuid".into(),
            },
            is_not_null: true,
            ..Column::default()
        };
        let table = Parent {
            name: stored.table.clone(),
            owner: Owner {
                name: owner,
                is_available: true,
            },
            ..Parent::default()
        };

        let mut inbox = Self::planned(table, Key { columns: vec![id] }, stored, settings);
        if inbox.parent.is_guarded() {
            // Logical replication needs this to follow the rows that the guard moves.
            inbox.parent.replica_identity = ReplicaIdentity::Full;
        }
        inbox
    }

    pub(crate) fn name(&self) -> &QualifiedName {
        &self.parent.name
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.stored.policy
    }

    pub(crate) fn removal_rules(&self) -> RemovalRules {
        RemovalRules::new(&self.stored, &self.configured)
    }

    /// The names of the inbox's existing objects, or else the names that they will get.
    pub(crate) fn object_names(&self) -> ObjectNames {
        match &self.parent.objects {
            Some(objects) => objects.names.clone(),
            None => ObjectNames::of_new_inbox(self.name(), self.policy()),
        }
    }

    /// The guard's filter of key hashes. `None` if there is no guard, or it searches all
    /// partitions.
    pub(crate) fn filter(&self) -> Option<&Filter> {
        self.guard.as_ref()?.filter.as_ref()
    }

    /// How far the build of the filter has come. `None` if it covers all closed partitions.
    pub(crate) fn filter_progress(&self) -> Option<FilterProgress> {
        let closed_before = self.guard.as_ref()?.closed_before.start();
        let mut progress = FilterProgress {
            searched_partitions: self.searched_partitions(),
            ..FilterProgress::default()
        };
        for partition in self
            .attached()
            .filter(|partition| partition.range.ends_by(closed_before))
        {
            progress.closed_partitions += 1;
            if self
                .filter()
                .is_some_and(|filter| filter.covers_all_of(partition.range))
            {
                progress.covered_partitions += 1;
            }
        }
        (progress.covered_partitions < progress.closed_partitions).then_some(progress)
    }

    /// How many partitions an insert searches if it cannot take the guard's fast path: those that
    /// the filter does not cover, up to the latest day that has rows.
    pub(crate) fn searched_partitions(&self) -> usize {
        let Some(guard) = &self.guard else {
            return 0;
        };
        let parent = &self.parent;
        let first_open = guard.open.first_open.number();
        let (filter, last_day) = match parent.objects.as_ref().and_then(|it| it.latest_day) {
            Some(latest) if latest == i64::from(BYPASSED) => (None, first_open),
            latest => (self.filter(), latest.unwrap_or_default().max(first_open)),
        };
        let is_searched = |range: Range| {
            let first_day = range.from.instant().map(Day::containing);
            first_day.is_none_or(|day| day.number() <= last_day)
                && !filter.is_some_and(|filter| filter.covers_all_of(range))
        };

        // An adopted table may be partitioned, and then each of its own partitions is searched.
        let leaves = parent.descendants.iter().filter(|it| it.has_messages);
        let plain = parent
            .partition_relations
            .iter()
            .filter(|it| !it.is_partitioned);
        let nested = leaves.count().saturating_sub(plain.count());
        parent
            .attached()
            .filter(|partition| partition.range().is_none_or(is_searched))
            .map(|partition| if partition.is_partitioned { nested } else { 1 })
            .sum()
    }

    /// The last day that the default of `inbox_day` chooses. `None` for a UUIDv7 inbox.
    pub(crate) fn last_open_day(&self) -> Option<Day> {
        Some(self.guard.as_ref()?.open.last_day)
    }

    /// Whether an undo has begun, and has neither been completed nor cancelled.
    pub(crate) fn is_pinned(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.is_pinned)
    }

    pub(crate) fn guard_defects(&self) -> impl Iterator<Item = &GuardDefect> {
        self.defects.iter().filter_map(|defect| match defect {
            Defect::Guard(defect) => Some(defect),
            _ => None,
        })
    }

    /// The partitions that lack the trigger which detects `truncate`. The list is empty if only the
    /// trigger's function is damaged, and `None` if nothing is wrong.
    pub(crate) fn partitions_without_change_trigger(&self) -> Option<&[QualifiedName]> {
        self.defects.iter().find_map(|defect| match defect {
            Defect::MissingChangeTrigger(partitions) => Some(partitions.as_slice()),
            _ => None,
        })
    }

    /// The adopted table, if it has no unique key because it is itself partitioned.
    pub(crate) fn keyless_table(&self) -> Option<&Relation> {
        self.parent
            .attached()
            .find(|partition| partition.is_adopted() && partition.is_partitioned)
    }

    /// Sets each partition's `retained_from` to the time at which it was closed to inserts, or to
    /// its end if that is later. While inboxd is down, the last partition may get rows for weeks,
    /// and those must not expire early.
    pub(crate) fn set_retention_starts(&mut self) {
        // A UUIDv7 inbox closes no partitions, so each retention starts at the end of the range.
        if self.partition_by != PartitionBy::InboxDay {
            return;
        }
        for partition in &mut self.partitions {
            let closed_at = self
                .guard
                .as_ref()
                .and_then(|guard| guard.closed_at(partition.range));
            partition.retained_from = match (closed_at, partition.range.to) {
                (Some(closed_at), Bound::At(end)) => Some(closed_at.max(end)),
                // The partition can still get rows.
                (None, _) | (_, Bound::Min | Bound::Max) => None,
            };
        }
    }

    /// The past partitions that were closed while a clock was ahead, and whose retention therefore
    /// starts over a day from now. A smaller error does little harm.
    pub(crate) fn closed_in_future(&self, now: DateTime<Utc>) -> impl Iterator<Item = &Partition> {
        let tomorrow = now + TimeDelta::days(1);
        self.attached().filter(move |partition| {
            partition.range.ends_by(now)
                && partition.retained_from.is_some_and(|from| from > tomorrow)
        })
    }

    /// Whether the column comment is up to date, that is, contains [`Self::stored`].
    pub(crate) fn is_policy_stored(&self) -> bool {
        self.parent.stored_policy().as_ref() == Some(&self.stored)
    }

    pub(crate) fn attached(&self) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(|partition| partition.stage == Stage::Attached)
    }

    /// The partitions that are detached or being detached, and so still take up disk space.
    pub(crate) fn detached(&self) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(|partition| matches!(partition.stage, Stage::Detaching(_) | Stage::Detached(_)))
    }

    /// The held partitions whose rows inboxd has to save. Citus allows no trigger for that.
    pub(crate) fn partitions_that_must_save(&self) -> impl Iterator<Item = &Partition> {
        let partitions = self.partitions.iter();
        partitions.filter(|it| it.is_held() && it.marker.is_some() && self.parent.takes_triggers())
    }

    /// Builds an inbox with a stored policy and partitions for these days, for unit tests.
    #[cfg(test)]
    pub(crate) fn example(name: &str, policy: Policy, days: impl IntoIterator<Item = Day>) -> Self {
        let stored = StoredPolicy::new(uuid::Uuid::nil(), name.parse().unwrap(), policy);
        let mut inbox =
            Self::with_default_table(stored, &Settings::default(), Identifier::default());
        inbox.parent.owner_may_create = true;
        inbox.parent.policy_comment = Some(inbox.stored.to_comment(None));

        let names = inbox.object_names();
        for day in days {
            inbox
                .partitions
                .push(Partition::new(names.partition(day), day.into()));
        }
        inbox
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::fixtures::*;

    #[test]
    fn only_an_adopted_table_that_is_partitioned_has_no_key() {
        cases! {
            given facts = Facts::guarded();
            check facts.inbox().keyless_table().is_some();

            facts.adopt() => false;
            facts.partition(20).is_partitioned = true => false;
            facts.adopt().is_partitioned = true => true;
        }
    }

    #[test]
    fn the_retention_of_a_partition_starts_when_it_can_get_no_more_rows() {
        let close_at = |facts: &mut Facts, time| {
            facts.change_guard(|state| state.closings = [(day(22), time)].into());
        };
        cases! {
            given facts = Facts::guarded();
            check facts.inbox().partitions[2].retained_from;

            unchanged() => Some(at(21, 0));
            close_at(&mut facts, at(22, 9)) => Some(at(22, 9));
            close_at(&mut facts, at(19, 0)) => Some(at(21, 0));
            facts.change_guard(|state| state.closings.clear()) => None;
            facts.function("guard").comment = None => None;
        }
    }

    #[test]
    fn the_partitions_without_a_change_trigger_are_those_of_the_defect() {
        cases! {
            given facts = Facts::guarded();
            check facts.inbox().partitions_without_change_trigger().map(brief).as_deref();

            unchanged() => None;
            facts.partition(20).triggers.clear() => Some("20");
            facts.function("note_change").checksum.clear() => Some("");
        }
    }

    #[test]
    fn the_default_table_is_described_before_it_exists() {
        for (partition_by, range_column, identity) in [
            (PartitionBy::InboxDay, "inbox_day", ReplicaIdentity::Full),
            (
                PartitionBy::MessageId,
                "message_id",
                ReplicaIdentity::Default,
            ),
        ] {
            let settings = Settings {
                partition_by: Some(partition_by),
                ..Settings::default()
            };
            let inbox = Inbox::with_default_table(stored_policy(), &settings, id("owner"));

            assert_eq!(inbox.key.columns, [column("message_id", "uuid")]);
            assert_eq!(inbox.parent.range_column, Some(id(range_column)));
            assert_eq!(inbox.parent.replica_identity, identity);
            assert_eq!(inbox.parent.owner.name, id("owner"));
            assert_eq!(inbox.object_names().guard(), ours("guard"));
        }
    }
}
