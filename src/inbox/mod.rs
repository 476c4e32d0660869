//! An inbox as plain values. Nothing here reads a clock or a database.

mod day;
mod defects;
mod discovery;
mod facts;
mod guard_state;
mod key;
pub(crate) mod marker;
mod object_names;
mod partition;
mod policy;
mod privileges;
mod range;
mod replica;
mod runway;
mod stored_policy;

use chrono::{DateTime, Utc};

pub(crate) use self::{
    day::Day,
    defects::{Defect, defects, fit},
    discovery::{Catalog, Memory, Misfit, discover},
    facts::{Column, DAY_COLUMN, Grant, Owner, Relation, ReplicaIdentity, Table, UniqueIndex},
    guard_state::{Filter, GuardState, OpenDays},
    key::Key,
    marker::{MARKER, PartitionMarker},
    object_names::ObjectNames,
    partition::{DetachedBy, Expiry, Partition, SeenPartition, Stage},
    policy::{Maintenance, OnExpiry, PartitionBy, Policy, Settings},
    range::{Bound, Range, first_uuid},
    replica::{Layer, Lease, Replica, ReplicaKind},
    stored_policy::StoredPolicy,
};
pub(crate) use crate::name::{Identifier, QualifiedName};

/// Everything that the plan and the verdict know about one inbox at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Inbox {
    pub(crate) table: Table,
    pub(crate) partition_by: PartitionBy,
    pub(crate) key: Key,
    /// This process's explicit settings.
    pub(crate) settings: Settings,
    /// The policy as a run of this process leaves it, with its explicit settings applied.
    pub(crate) stored: StoredPolicy,
    /// In the order of their ranges, without a default partition.
    pub(crate) partitions: Vec<Partition>,
    pub(crate) guard: Option<GuardState>,
    pub(crate) leases: Vec<Lease>,
    pub(crate) defects: Vec<Defect>,
}

impl Inbox {
    /// The inbox that `init` or `adopt` is about to make of a table.
    pub(crate) fn planned(
        mut table: Table,
        key: Key,
        mut stored: StoredPolicy,
        settings: Settings,
    ) -> Self {
        let partition_by = settings.partition_by.unwrap_or_default();
        table.range_column = match partition_by {
            PartitionBy::InboxDay => Some(Identifier(DAY_COLUMN.into())),
            PartitionBy::MessageId => key.names().pop(),
        };
        stored.policy = stored.policy.with(&settings);
        stored.key = key.names();
        Self {
            table,
            partition_by,
            key,
            settings,
            stored,
            partitions: Vec::new(),
            guard: None,
            leases: Vec::new(),
            defects: Vec::new(),
        }
    }

    pub(crate) fn name(&self) -> &QualifiedName {
        &self.table.name
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.stored.policy
    }

    /// The stored policy, and the policy of each replica. The most careful one decides a removal.
    pub(crate) fn all_policies(&self) -> impl Iterator<Item = Policy> {
        let leased = self
            .leases
            .iter()
            .map(|lease| self.policy().with(&lease.settings));
        leased.chain([self.policy().clone()])
    }

    pub(crate) fn object_names(&self) -> ObjectNames {
        let prefix = QualifiedName {
            schema: self.policy().partition_schema.0.clone(),
            name: self.name().name.clone(),
        };
        self.table
            .guard
            .as_ref()
            .map_or(ObjectNames { prefix }, |guard| guard.names.clone())
    }

    /// Whether the table, a column of its key or the partitions' schema was renamed.
    pub(crate) fn is_guard_outdated(&self) -> bool {
        self.guard
            .as_ref()
            .zip(self.table.guard.as_ref())
            .is_some_and(|(state, facts)| {
                state.signature
                    != GuardState::signature(&self.table, &self.key, &facts.names.prefix.schema)
            })
    }

    /// Lets each day's retention count from its closing. The last day may have grown for weeks.
    pub(crate) fn apply_closings(&mut self) {
        if self.partition_by == PartitionBy::InboxDay {
            for day in &mut self.partitions {
                let closed_at = self
                    .guard
                    .as_ref()
                    .and_then(|guard| guard.closed_at(day.range));
                day.retained_from =
                    closed_at.and_then(|at| day.range.to.max(Bound::At(at)).instant());
            }
        }
    }

    pub(crate) fn is_policy_stored(&self) -> bool {
        self.table.stored_policy().as_ref() == Some(&self.stored)
    }

    pub(crate) fn attached(&self) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(|partition| partition.stage == Stage::Attached)
    }

    /// The past days that vanished within their retention, until an operator acknowledges that.
    pub(crate) fn lost(&self, now: DateTime<Utc>) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(move |day| day.stage == Stage::Gone && day.range.ends_by(now))
    }

    /// An inbox with a stored policy and these days, for tests of pure code.
    #[cfg(test)]
    pub(crate) fn example(name: &str, policy: Policy, days: impl IntoIterator<Item = Day>) -> Self {
        let name: QualifiedName = name.parse().unwrap();
        let stored = StoredPolicy::new(uuid::Uuid::nil(), name.clone(), policy);
        let owner = Owner {
            name: Identifier("app".into()),
            is_available: true,
        };
        let table = Table {
            name,
            owner,
            owner_may_create: true,
            ..Table::default()
        };
        let id = Column {
            name: Identifier("id".into()),
            is_not_null: true,
            ..Column::default()
        };
        let mut inbox = Self::planned(
            table,
            Key { columns: vec![id] },
            stored,
            Settings::default(),
        );
        inbox.table.policy_comment = Some(inbox.stored.to_comment(None));
        let names = inbox.object_names();
        inbox.partitions.extend(
            days.into_iter()
                .map(|day| Partition::new(names.partition(day), day.into())),
        );
        inbox
    }
}
