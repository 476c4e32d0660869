//! An inbox at one moment: its table, its policy, its partitions, its guard and its defects.

use std::{collections::BTreeSet, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};

use super::{
    BYPASSED, Bound, Column, DAY_COLUMN, Day, Defect, Doubled, Filter, FilterProgress, GuardDefect,
    GuardState, Identifier, Key, Loosening, ObjectNames, Owner, Parent, Partition, PartitionBy,
    Policy, QualifiedName, Range, Relation, RemovalRules, ReplicaIdentity, Safeguards, Settings,
    Stage, StoredPolicy,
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

    /// Applies settings to the policy, in memory. If that lets more data go, it records the change,
    /// which restarts the removal delay and causes a warning.
    pub(crate) fn change_policy(&mut self, settings: &Settings, now: DateTime<Utc>) {
        let changed = settings.apply_to(self.policy());
        let given_up = Safeguards::lost_by_change(self.policy(), &changed);
        if !given_up.is_empty() {
            let spared_until = self.end_of_spared_partitions(&given_up, now);
            self.stored.loosening = Some(Loosening {
                // While an earlier change is still a warning, compare with the values before it.
                former: self.safeguards_given_up().or(given_up),
                at: now,
                spared_until,
                partitions: Some(self.count_partitions_between(spared_until, now)),
            });
        }
        if Safeguards::of_policy(&changed) != Safeguards::of_policy(self.policy()) {
            self.stored.changed_at = Some(now);
        }
        self.stored.policy = changed;
    }

    /// The end of the partitions whose removal delay continues when the policy gives up these
    /// values. A shorter retention spares those that have expired already. Other changes spare
    /// none.
    fn end_of_spared_partitions(
        &self,
        given_up: &Safeguards,
        now: DateTime<Utc>,
    ) -> Option<DateTime<Utc>> {
        if given_up.keep_while.is_some() || given_up.on_expiry.is_some() {
            return None;
        }
        let former = RemovalRules::of_stored(&self.stored);
        // The new restart replaces the last one, so it must include what no run has applied yet.
        let awaits_restart = |partition: &Partition| {
            partition
                .expiry
                .is_some_and(|expiry| !expiry.is_interrupted)
                && former.counted(partition, now).is_none()
        };
        let spared = self.partitions.iter().take_while(|partition| {
            former.has_expired(partition, now) && !awaits_restart(partition)
        });
        spared.last()?.range.to.instant()
    }

    /// The former values that kept more than the policy does now. There are none once a partition
    /// that the change affects has been removed, or an operator has acknowledged the change.
    pub(crate) fn safeguards_given_up(&self) -> Safeguards {
        let Some(loosening) = &self.stored.loosening else {
            return Safeguards::default();
        };
        let left = self.count_partitions_between(loosening.spared_until, loosening.at);
        match loosening.partitions {
            Some(affected) if left >= affected && left > 0 => {
                loosening.former.beyond(self.policy())
            }
            Some(_) | None => Safeguards::default(),
        }
    }

    /// Counts the partitions that end after `from`, and have begun by `to`.
    fn count_partitions_between(&self, from: Option<DateTime<Utc>>, to: DateTime<Utc>) -> usize {
        self.partitions
            .iter()
            .filter(|partition| partition.stage != Stage::Gone)
            .filter(|partition| from.is_none_or(|from| !partition.range.ends_by(from)))
            .filter(|partition| partition.range.from <= Bound::At(to))
            .count()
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

    /// Why the inbox could accept a duplicate right now. `None` if the catalog shows no cause.
    pub(crate) fn gap(&self, now: DateTime<Utc>) -> Option<String> {
        let defect = self
            .defects
            .iter()
            .find(|defect| defect.can_double_messages());
        if let Some(defect) = defect {
            return Some(defect.to_string());
        }

        let Some(partition) = self.lost(now).next() else {
            return self.unlogged(now).map(|partition| {
                format!(
                    "the partition {} was unlogged. If the server crashed or failed over in that \
                     time, its messages are no longer recognised as duplicates",
                    partition.name
                )
            });
        };
        let cause = match partition.stage {
            Stage::Detached(_) | Stage::Detaching(_) => {
                format!("the partition {} was detached", partition.name)
            }
            Stage::Attached | Stage::Gone => format!(
                "the partition {} was dropped or truncated. Unless it is restored, its messages \
                 are no longer recognised as duplicates",
                partition.name
            ),
        };
        Some(cause)
    }

    /// Finds an unlogged partition with messages that have not expired. A crash empties it without
    /// a trace, so it counts as a deduplication gap.
    fn unlogged(&self, now: DateTime<Utc>) -> Option<&Partition> {
        let names = self.defects.iter().find_map(|defect| match defect {
            Defect::UnloggedPartitions(names) => Some(names),
            _ => None,
        })?;
        let rules = self.removal_rules();
        self.attached().find(|partition| {
            names.contains(&partition.name)
                && self.has_begun(partition, now)
                && !rules.has_expired(partition, now)
        })
    }

    /// Whether a deduplication gap could leave a message in two partitions. A partition that was
    /// dropped or truncated cannot, because its rows are gone. A UUIDv7 id belongs to one partition
    /// only. Without a unique key, both rows end up in one partition, and the step that restores
    /// the key counts them.
    pub(crate) fn can_store_twice(&self, now: DateTime<Utc>) -> bool {
        let has_defect = self.defects.iter().any(|defect| {
            defect.can_double_messages() && !matches!(defect, Defect::MissingKey { .. })
        });
        let has_detached_partition = self
            .lost(now)
            .any(|partition| matches!(partition.stage, Stage::Detached(_) | Stage::Detaching(_)));
        self.partition_by == PartitionBy::InboxDay && (has_defect || has_detached_partition)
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

    /// Whether inserts have reached this partition, so that it may have rows.
    pub(crate) fn has_begun(&self, partition: &Partition, now: DateTime<Utc>) -> bool {
        partition.range.from <= Bound::At(self.insert_time(now))
    }

    /// Whether a partition was dropped, truncated or detached within its retention, and no operator
    /// has acknowledged that. An acknowledgement clears the damage or deletes the record of the
    /// partition. A hold extends the retention, except for a partition that a run attaches again.
    pub(crate) fn is_lost(&self, partition: &Partition, now: DateTime<Utc>) -> bool {
        let has_lost_rows = match partition.stage {
            Stage::Attached => partition.is_damaged(),
            // An undo detaches a partition only after it has moved all rows out of it.
            Stage::Detaching(_) | Stage::Detached(_)
                if self.is_pinned() && partition.is_removing() =>
            {
                false
            }
            Stage::Detaching(_) | Stage::Detached(_) | Stage::Gone => {
                self.has_begun(partition, now)
            }
        };
        // A removal by a process that is configured to keep less is no loss.
        let rules = if partition.is_removing() {
            RemovalRules::of_stored(&self.stored)
        } else {
            self.removal_rules()
        };
        let comes_back = partition.stage != Stage::Attached && partition.marker.is_some();
        has_lost_rows
            && (!rules.has_expired(partition, now) || (partition.is_held() && !comes_back))
    }

    /// The partitions that are lost. See [`Inbox::is_lost`].
    pub(crate) fn lost(&self, now: DateTime<Utc>) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(move |partition| self.is_lost(partition, now))
    }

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
    use crate::service::{fixtures::*, inbox::OnExpiry};

    fn retain_for(inbox: &mut Inbox, days: u32) {
        let settings = Settings {
            retention: Some(days * DAY),
            ..Settings::default()
        };
        inbox.change_policy(&settings, at(22, 12));
    }

    #[test]
    fn a_shorter_retention_is_reported_until_it_is_corrected_or_has_removed_a_partition() {
        let mut from_3_to_2 = Facts::guarded().inbox();
        retain_for(&mut from_3_to_2, 2);
        cases! {
            given inbox = from_3_to_2.clone();
            check inbox.safeguards_given_up().retention;

            unchanged() => Some(3 * DAY);
            retain_for(&mut inbox, 2) => Some(3 * DAY);
            retain_for(&mut inbox, 1) => Some(3 * DAY);
            retain_for(&mut inbox, 3) => None;
            { retain_for(&mut inbox, 5); retain_for(&mut inbox, 4) } => Some(5 * DAY);
            { inbox.partitions.pop(); } => Some(3 * DAY);
            { inbox.partitions.remove(1); } => None;
            { inbox.partitions.drain(..2); retain_for(&mut inbox, 1) } => Some(2 * DAY);
            // Partition 18 had expired before the change, so its removal is routine.
            { inbox.partitions.remove(0); } => Some(3 * DAY);
        }
    }

    #[test]
    fn only_a_change_that_lets_more_data_go_restarts_the_removal_delay() {
        let restarts_delay = |settings: &Settings| {
            let mut inbox = Facts::guarded().inbox();
            inbox.stored.policy.keep_while = Some("open".into());
            inbox.stored.policy.on_expiry = OnExpiry::Keep;
            inbox.change_policy(settings, at(22, 12));
            inbox.removal_rules().restarted_at.is_some()
        };
        cases! {
            given settings = Settings::default();
            check restarts_delay(&settings);

            settings.ahead = Some(1) => false;
            settings.retention = Some(4 * DAY) => false;
            settings.removal_delay = Some(HOUR) => false;
            settings.keep_while = Some("open".into()) => false;
            settings.retention = Some(2 * DAY) => true;
            settings.keep_while = Some("open or failed".into()) => true;
            settings.keep_while = Some(String::new()) => true;
            settings.on_expiry = Some(OnExpiry::Drop) => true;
        }
    }

    #[test]
    fn only_a_change_of_a_safeguard_is_dated() {
        cases! {
            given settings = Settings::default();
            check {
                let mut inbox = Facts::guarded().inbox();
                inbox.change_policy(&settings, at(22, 12));
                inbox.stored.changed_at
            };

            settings.ahead = Some(9) => None;
            settings.retention = Some(4 * DAY) => Some(at(22, 12));
        }
    }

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
    fn a_partition_is_lost_if_it_had_messages_that_have_not_expired() {
        let begin_removal = |facts: &mut Facts| {
            facts.detach(20);
            facts.row(20).is_removing = true;
        };
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().lost(facts.conditions.now).map(|partition| &partition.name));

            unchanged() => "";
            facts.drop_partition(19) => "19";
            facts.detach(22) => "22";
            facts.truncate(20) => "20";
            facts.hold(20) => "";
            facts.truncate(18) => "";
            { facts.truncate(18); facts.configure_retention(30) } => "18";
            { facts.drop_partition(18); facts.configure_retention(30) } => "18";
            { facts.detach(18); facts.row(18).is_removing = true; facts.configure_retention(30) }
                => "";
            facts.detach(23) => "";
            begin_removal(&mut facts) => "20";
            { begin_removal(&mut facts); facts.change_guard(|state| state.is_pinned = true) } => "";
            { facts.detach(20); facts.change_guard(|state| state.is_pinned = true) } => "20";
        }
    }

    #[test]
    fn a_gap_is_caused_by_a_lost_partition_or_by_a_defect_that_lets_duplicates_in() {
        cases! {
            given facts = Facts::guarded();
            check brief(facts.inbox().gap(facts.conditions.now));

            unchanged() => "";
            facts.partition(18).is_unlogged = true => "";
            facts.partition(23).is_unlogged = true => "";
            facts.partition(20).is_unlogged = true
                => "the partition 20 was unlogged. If the server crashed or failed over in that \
                    time, its messages are no longer recognised as duplicates";
            facts.function("day").all_may_execute = false => "";
            facts.trigger("inboxd_guard").is_enabled = false
                => "the guard trigger that detects duplicates is missing or disabled";
            facts.table.rules.push(id("skip")) => "a rule rewrites inserts or updates";
            facts.detach(20) => "the partition 20 was detached";
            facts.drop_partition(20)
                => "the partition 20 was dropped or truncated. Unless it is restored, its \
                    messages are no longer recognised as duplicates";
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
