//! An inbox as plain values. Nothing here reads a clock or a database.

mod day;
mod defects;
mod discovery;
mod facts;
mod guard_state;
pub(crate) mod marker;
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
    defects::{Defect, defects},
    discovery::{Catalog, Memory, Misfit, discover},
    facts::{Grant, Owner, Relation, ReplicaIdentity, Table},
    guard_state::{Filter, GuardState},
    marker::{MARKER, PartitionMarker},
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
    /// The policy as a run of this process leaves it, with its explicit settings applied.
    pub(crate) stored: StoredPolicy,
    /// In the order of their ranges, without a default partition.
    pub(crate) partitions: Vec<Partition>,
    pub(crate) guard: Option<GuardState>,
    pub(crate) leases: Vec<Lease>,
    pub(crate) defects: Vec<Defect>,
}

impl Inbox {
    pub(crate) fn name(&self) -> &QualifiedName {
        &self.table.name
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.stored.policy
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
        let partition = |day: Day| Partition::new(name.with_suffix(&day.underscored()), day.into());
        Self {
            partitions: days.into_iter().map(partition).collect(),
            table: Table {
                name,
                owner: Owner {
                    name: Identifier("app".into()),
                    is_available: true,
                },
                owner_may_create: true,
                range_column: Some(Identifier(PartitionBy::default().to_string())),
                policy_comment: Some(stored.to_comment(None)),
                ..Table::default()
            },
            partition_by: PartitionBy::default(),
            stored,
            guard: None,
            leases: Vec::new(),
            defects: Vec::new(),
        }
    }
}
