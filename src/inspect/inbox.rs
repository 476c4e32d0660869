//! An inbox at one moment: its table, its policy, its partitions, its guard and its defects.

use chrono::{DateTime, Utc};

use super::{Column, DAY_COLUMN, Defect, GuardDefect, Key, Owner, Parent, ReplicaIdentity};
use crate::inbox::{
    Bound, Day, Filter, GuardState, Identifier, ObjectNames, Partition, PartitionBy, Policy,
    QualifiedName, Settings, Stage, StoredPolicy, marker,
};

/// Everything that the plan and the verdict know about one inbox at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Inbox {
    pub(crate) parent: Parent,
    pub(crate) partition_by: PartitionBy,
    pub(crate) key: Key,
    /// This process's explicit settings.
    pub(crate) settings: Settings,
    /// The policy as a run of this process leaves it, with its explicit settings applied.
    pub(crate) stored: StoredPolicy,
    /// In the order of their ranges, without a default partition.
    pub(crate) partitions: Vec<Partition>,
    /// The detached days without our marker, of all inboxes. Their names are still in use.
    pub(crate) abandoned_days: Vec<QualifiedName>,
    pub(crate) guard: Option<GuardState>,
    pub(crate) defects: Vec<Defect>,
}

impl Inbox {
    /// The inbox that `init` or `adopt` is about to make of a table.
    pub(crate) fn planned(
        mut table: Parent,
        key: Key,
        mut stored: StoredPolicy,
        settings: Settings,
    ) -> Self {
        let partition_by = settings.partition_by.unwrap_or_default();
        table.range_column = match partition_by {
            PartitionBy::InboxDay => Some(Identifier(DAY_COLUMN.into())),
            PartitionBy::MessageId => table.range_column.take().or_else(|| key.id_column()),
        };
        stored.policy = stored.policy.with(&settings);
        stored.key = key.names();
        Self {
            parent: table,
            partition_by,
            key,
            settings,
            stored,
            partitions: Vec::new(),
            abandoned_days: Vec::new(),
            guard: None,
            defects: Vec::new(),
        }
    }

    /// The inbox that `inboxd init` is about to create.
    pub(crate) fn with_default_table(
        stored: StoredPolicy,
        settings: Settings,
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
            // A subscriber needs this from the first duplicate on, and the rows are small.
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

    pub(crate) fn object_names(&self) -> ObjectNames {
        let mut prefix = self.name().clone();
        prefix.schema.clone_from(&self.policy().partition_schema.0);
        let existing = self.parent.objects.as_ref().map(|ours| ours.names.clone());
        existing.unwrap_or(ObjectNames { prefix })
    }

    /// The filter that the guard trusts. `None` if it searches all days, or if there is no guard.
    pub(crate) fn filter(&self) -> Option<&Filter> {
        self.guard.as_ref()?.filter.as_ref()
    }

    /// The last day that the default of `inbox_day` chooses. `None` for a UUIDv7 inbox.
    pub(crate) fn last_open_day(&self) -> Option<Day> {
        Some(self.guard.as_ref()?.open.last_day)
    }

    pub(crate) fn guard_defects(&self) -> impl Iterator<Item = &GuardDefect> {
        self.defects.iter().filter_map(|defect| match defect {
            Defect::Guard(damage) => Some(damage),
            _ => None,
        })
    }

    /// `None` if the change trigger is intact, and empty if only its function is damaged.
    pub(crate) fn days_without_change_trigger(&self) -> Option<&[QualifiedName]> {
        self.defects.iter().find_map(|defect| match defect {
            Defect::MissingChangeTrigger(days) => Some(&days[..]),
            _ => None,
        })
    }

    /// Why a stored message could be accepted again now. `None` if the inbox is exact.
    pub(crate) fn exposure(&self, now: DateTime<Utc>) -> Option<String> {
        let defect = self.defects.iter().find(|one| one.can_double_messages());
        let lost = self.lost(now).next().map(|day| match day.stage {
            Stage::Detached(_) | Stage::Detaching(_) => format!("{} was detached", day.name),
            _ => format!(
                "{} was dropped or truncated. Unless restored, its messages are still new",
                day.name
            ),
        });
        defect.map(ToString::to_string).or(lost)
    }

    /// Lets each day's retention count from its closing. The last day may have grown for weeks.
    pub(crate) fn apply_closings(&mut self) {
        if self.partition_by == PartitionBy::InboxDay {
            for day in &mut self.partitions {
                let closed_at = self.guard.as_ref().and_then(|one| one.closed_at(day.range));
                day.retained_from =
                    closed_at.and_then(|at| day.range.to.max(Bound::At(at)).instant());
            }
        }
    }

    /// Whether the comment has exactly this policy. A removal compares the same text under a lock.
    pub(crate) fn is_policy_stored(&self) -> bool {
        let comment = self.parent.policy_comment.as_ref();
        comment.is_some_and(|comment| comment.contains(&marker::encode(&self.stored)))
    }

    pub(crate) fn attached(&self) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(|partition| partition.stage == Stage::Attached)
    }

    pub(crate) fn has_begun(&self, day: &Partition, now: DateTime<Utc>) -> bool {
        day.range.from <= Bound::At(self.insert_time(now))
    }

    /// Whether a day was dropped, truncated or detached within its retention, and no operator has
    /// acknowledged that.
    pub(crate) fn is_lost(&self, day: &Partition, now: DateTime<Utc>) -> bool {
        let is_lost = match day.stage {
            Stage::Attached => day.marker.as_ref().is_some_and(|marker| marker.is_damaged),
            _ => self.has_begun(day, now),
        };
        is_lost && self.policy().retains(day, now)
    }

    pub(crate) fn lost(&self, now: DateTime<Utc>) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(move |day| self.is_lost(day, now))
    }

    /// The end of the runway, which is not before `now`. `None` if it has no end.
    pub(crate) fn runway_end(&self, now: DateTime<Utc>) -> Option<DateTime<Utc>> {
        let mut end = Bound::At(self.insert_time(now));
        for partition in self.attached() {
            if partition.range.from <= end {
                end = end.max(partition.range.to);
            }
        }
        let last = self.last_open_day().map(|day| Bound::At(day.end()));
        end.min(last.unwrap_or(end)).max(Bound::At(now)).instant()
    }

    /// Whether a message of this moment has a partition.
    pub(crate) fn accepts_messages(&self, now: DateTime<Utc>) -> bool {
        self.parent.default_partition().is_some()
            || self
                .attached()
                .any(|day| day.range.contains(self.insert_time(now)))
    }

    /// An instant of the day that takes the messages of this moment.
    pub(crate) fn insert_time(&self, now: DateTime<Utc>) -> DateTime<Utc> {
        self.guard.as_ref().map_or(now, |guard| {
            guard.open.current(Day::containing(now)).start()
        })
    }

    /// An inbox with a stored policy and these days, for tests of pure code.
    #[cfg(test)]
    pub(crate) fn example(name: &str, policy: Policy, days: impl IntoIterator<Item = Day>) -> Self {
        let stored = StoredPolicy::new(uuid::Uuid::nil(), name.parse().unwrap(), policy);
        let mut inbox =
            Self::with_default_table(stored, Settings::default(), Identifier::default());
        inbox.parent.owner_may_create = true;
        inbox.parent.policy_comment = Some(inbox.stored.to_comment(None));
        let names = inbox.object_names();
        inbox.partitions.extend(
            days.into_iter()
                .map(|day| Partition::new(names.partition(day), day.into())),
        );
        inbox
    }
}
