//! The facts about a table, as `sql/catalog/tables.sql` reads them. `defects.rs` judges them.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{Descendant, Grant, Index, Publication, Relation, ReplicaIdentity, RoleFacts, Trigger};
use crate::inbox::{
    Day, GuardState, Identifier, ObjectNames, PartitionBy, QualifiedName, Range, StoredPolicy,
    marker,
};

/// The one column that inboxd adds to a table.
pub(crate) const DAY_COLUMN: &str = "inbox_day";

/// An inbox's parent table, or a table that may become one.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Parent {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) owner: Owner,
    /// Whether the owner may create objects in the guard's schema, or without one in the table's.
    pub(crate) owner_may_create: bool,
    /// Whether `select`, `insert` or `update` was revoked from the owner.
    pub(crate) owner_lacks_rights: bool,
    pub(crate) schemas_closed_to_owner: Vec<Identifier>,
    pub(crate) owner_may_create_schemas: bool,
    pub(crate) owner_may_use_control_schema: bool,
    pub(crate) database: Identifier,
    /// Whether the database refuses new connections.
    pub(crate) is_database_closed: bool,
    /// The column of `partition by range (column)`.
    pub(crate) range_column: Option<Identifier>,
    /// The comment on that column.
    pub(crate) policy_comment: Option<String>,
    pub(crate) columns: Vec<Column>,
    pub(crate) grants: Vec<Grant>,
    /// The sequences of its columns that have no next value.
    #[serde(skip)]
    pub(crate) exhausted_sequences: Vec<QualifiedName>,
    #[serde(skip)]
    pub(crate) roles: Vec<RoleFacts>,
    pub(crate) tablespace: Option<Identifier>,
    pub(crate) replica_identity: ReplicaIdentity,
    pub(crate) has_row_security: bool,
    pub(crate) forces_row_security: bool,
    /// Such as 150004 for 15.4.
    pub(crate) server_version: u32,
    /// Those of the parent itself. An inbox with a guard has its key on the partitions.
    pub(crate) unique_indexes: Vec<Index>,
    /// The publications that include the table or one of our objects for it.
    #[serde(skip)]
    pub(crate) publications: Vec<Publication>,
    pub(crate) citus: Citus,
    /// The tables at the other end of foreign keys, in both directions.
    pub(crate) related_tables: Vec<QualifiedName>,
    pub(crate) triggers: Vec<Trigger>,
    /// The rules on inserts and updates.
    pub(crate) rules: Vec<Identifier>,
    /// The columns that the trigger `inboxd_key` protects.
    pub(crate) key_trigger_columns: Vec<Identifier>,
    /// `None` if it has no trigger of ours.
    pub(crate) objects: Option<OwnObjects>,
    pub(crate) partitions: Vec<Relation>,
    pub(crate) descendants: Vec<Descendant>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Owner {
    pub(crate) name: Identifier,
    /// Whether this session may `set role` to it.
    pub(crate) is_available: bool,
}

/// Whether Citus is in use for a table. `postgres/citus.rs` lists the consequences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Citus {
    #[default]
    Absent,
    Installed,
    /// The table's rows are on the workers.
    Distributed,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: Identifier,
    /// The type, or the type under its domain.
    pub(crate) base_type: QualifiedName,
    pub(crate) is_not_null: bool,
    pub(crate) is_generated: bool,
    /// The type and the default are SQL, as the server prints it.
    pub(crate) declared_type: String,
    pub(crate) default: Option<String>,
    pub(crate) is_enum: bool,
    pub(crate) is_identity: bool,
    pub(crate) comment: Option<String>,
}

/// Our objects for an inbox, besides its partitions.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct OwnObjects {
    pub(crate) names: ObjectNames,
    /// The sequence's value, as [`Day::number`]. `None` if it has none, or cannot be read.
    pub(crate) latest_day: Option<i64>,
    pub(crate) functions: Vec<Function>,
    /// The sequence and the filters.
    pub(crate) relations: Vec<Relation>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Function {
    pub(crate) name: QualifiedName,
    pub(crate) owner: Identifier,
    pub(crate) comment: Option<String>,
    /// The SHA-256 of its body.
    pub(crate) checksum: String,
    /// Its volatility, `definer` for `security definer`, and its settings, with spaces between them.
    pub(crate) attributes: String,
    pub(crate) owner_may_execute: bool,
    pub(crate) all_may_execute: bool,
    pub(crate) others_may_execute: bool,
}

impl OwnObjects {
    pub(crate) fn function(&self, name: &QualifiedName) -> Option<&Function> {
        self.functions.iter().find(|found| found.name == *name)
    }

    pub(crate) fn relation(&self, name: &QualifiedName) -> Option<&Relation> {
        self.relations.iter().find(|found| found.name == *name)
    }
}

impl Column {
    pub(crate) fn is_uuid(&self) -> bool {
        self.base_type.schema == "pg_catalog" && self.base_type.name == "uuid"
    }
}

impl Parent {
    /// The partitions, without one whose detach has begun.
    pub(crate) fn attached(&self) -> impl Iterator<Item = &Relation> {
        self.partitions.iter().filter(|day| !day.is_detach_pending)
    }

    /// The relations that are named like the guard's sequence and filters.
    pub(crate) fn guard_relations(&self) -> impl Iterator<Item = &Relation> {
        self.objects.iter().flat_map(|ours| &ours.relations)
    }

    pub(crate) fn guard_relation(&self, name: &QualifiedName) -> Option<&Relation> {
        self.guard_relations().find(|found| found.name == *name)
    }

    /// The tables of the guard's filters, also those that it no longer uses.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &Relation> {
        self.guard_relations().filter(|found| {
            found.is_marked()
                && found.owner == self.owner.name
                && found.limits.is_none()
                && !found.is_partitioned
        })
    }

    pub(crate) fn functions(&self) -> impl Iterator<Item = &Function> {
        self.objects.iter().flat_map(|ours| &ours.functions)
    }

    pub(crate) fn guard_function(&self) -> Option<&Function> {
        let objects = self.objects.as_ref()?;
        objects.function(&objects.names.guard())
    }

    pub(crate) fn guard_state(&self) -> Option<GuardState> {
        marker::decode(self.guard_function()?.comment.as_ref()?)
    }

    /// Whether Citus keeps its rows on worker nodes.
    pub(crate) fn is_distributed(&self) -> bool {
        self.citus == Citus::Distributed
    }

    /// Whether it is partitioned by `inbox_day`, and so needs a guard.
    pub(crate) fn is_guarded(&self) -> bool {
        matches!(&self.range_column, Some(name) if name.0 == DAY_COLUMN)
    }

    /// `None` if the table is not partitioned as an inbox is.
    pub(crate) fn partition_by(&self) -> Option<PartitionBy> {
        match self.column(self.range_column.as_ref()?)? {
            column if column.name.0 == DAY_COLUMN => Some(PartitionBy::InboxDay),
            column => column.is_uuid().then_some(PartitionBy::MessageId),
        }
    }

    pub(crate) fn column(&self, name: &Identifier) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == *name)
    }

    pub(crate) fn day_column(&self) -> Option<&Column> {
        self.column(&Identifier(DAY_COLUMN.into()))
    }

    /// The function that the default of `inbox_day` calls.
    pub(crate) fn default_function(&self) -> Option<QualifiedName> {
        let call = self.day_column()?.default.as_ref()?;
        call.strip_suffix("()")?.parse().ok()
    }

    /// The days that have a partition with a unique index of its own.
    pub(crate) fn attached_days(&self) -> BTreeSet<Day> {
        self.attached()
            .filter(|day| !day.is_partitioned)
            .filter_map(Relation::range)
            .flat_map(Range::days)
            .collect()
    }

    pub(crate) fn stored_policy(&self) -> Option<StoredPolicy> {
        marker::decode(self.policy_comment.as_ref()?).filter(StoredPolicy::is_valid)
    }

    /// Whether a policy is stored that is damaged, or that a newer inboxd has written.
    pub(crate) fn has_unreadable_policy(&self) -> bool {
        self.policy_comment
            .as_deref()
            .is_some_and(marker::has_state)
            && self.stored_policy().is_none()
    }

    /// The consumer roles that got their privileges when the policy was stored.
    pub(crate) fn stored_consumer_roles(&self) -> Vec<Identifier> {
        self.stored_policy()
            .map_or(Vec::new(), |stored| stored.policy.consumer_roles)
    }

    /// Whether `init` or `adopt` has made it an inbox, under this name or another.
    pub(crate) fn is_managed(&self) -> bool {
        self.stored_policy()
            .is_some_and(|stored| stored.table == self.name)
            || self.partitions.iter().any(Relation::is_marked)
    }

    pub(crate) fn default_partition(&self) -> Option<&Relation> {
        self.partitions
            .iter()
            .find(|partition| partition.range().is_none())
    }

    /// The partitions, filters and sequence that inboxd has made or adopted.
    pub(crate) fn our_relations(&self) -> impl Iterator<Item = &Relation> {
        self.partitions
            .iter()
            .chain(self.guard_relations())
            .filter(|relation| relation.is_marked())
    }
}

impl Parent {
    /// Citus could not distribute a UUIDv7 inbox that has triggers, or whose days have.
    pub(crate) fn takes_triggers(&self) -> bool {
        self.is_guarded() || self.citus == Citus::Absent
    }

    pub(crate) fn has_change_trigger(&self, day: &Relation) -> bool {
        let objects = self.objects.as_ref();
        objects.is_some_and(|ours| day.triggers.contains(&Trigger::change_on_day(&ours.names)))
    }

    /// Our triggers on the inbox that were renamed.
    pub(crate) fn stray_triggers(&self) -> impl Iterator<Item = &Trigger> {
        self.triggers.iter().filter(|trigger| {
            !trigger.has_our_name() && self.functions().any(|ours| ours.name == trigger.function)
        })
    }
}
