//! What the catalog has about a table, as `sql/catalog/tables.sql` reads it. Nothing is judged
//! here.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{
    Day, Identifier, ObjectNames, PartitionBy, QualifiedName, Range, StoredPolicy, marker,
};

/// The one column that inboxd adds to a table.
pub(crate) const DAY_COLUMN: &str = "inbox_day";

/// An inbox's parent table, or a table that may become one.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Table {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) owner: Owner,
    /// In the schema of the guard, or else in that of the table.
    pub(crate) owner_may_create: bool,
    pub(crate) owner_may_create_schemas: bool,
    pub(crate) owner_may_use_control_schema: bool,
    /// The column of `partition by range (column)`.
    pub(crate) range_column: Option<Identifier>,
    /// The comment on that column.
    pub(crate) policy_comment: Option<String>,
    pub(crate) columns: Vec<Column>,
    pub(crate) grants: Vec<Grant>,
    pub(crate) tablespace: Option<Identifier>,
    pub(crate) replica_identity: ReplicaIdentity,
    pub(crate) has_row_security: bool,
    pub(crate) forces_row_security: bool,
    /// Whether Citus has distributed it over several nodes.
    pub(crate) is_distributed: bool,
    /// The tables at the other end of foreign keys, in both directions.
    pub(crate) related_tables: Vec<QualifiedName>,
    /// The user's row triggers that run before an insert.
    pub(crate) insert_triggers: Vec<Identifier>,
    /// The columns that the trigger `inboxd_key` protects, if it is enabled.
    pub(crate) key_trigger_columns: Vec<Identifier>,
    pub(crate) guard: Option<GuardFacts>,
    pub(crate) partitions: Vec<Relation>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Owner {
    pub(crate) name: Identifier,
    /// Whether this session may `set role` to it.
    pub(crate) is_available: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: Identifier,
    /// The type, or the type under its domain.
    pub(crate) base_type: QualifiedName,
    pub(crate) is_not_null: bool,
    pub(crate) has_default: bool,
    pub(crate) is_enum: bool,
}

/// A privilege of a role other than the owner.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Grant {
    pub(crate) role: Identifier,
    /// As `aclexplode` names it, such as `SELECT`.
    pub(crate) privilege: String,
    pub(crate) bypasses_row_security: bool,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
pub(crate) enum ReplicaIdentity {
    #[serde(rename = "f")]
    Full,
    #[serde(rename = "n")]
    Nothing,
    #[default]
    #[serde(other)]
    Key,
}

/// The trigger `inboxd_guard` of a parent, and the objects behind it.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct GuardFacts {
    pub(crate) is_enabled: bool,
    pub(crate) names: ObjectNames,
    /// The sequence's value, as [`Day::number`]. `None` if it has none, or cannot be read.
    pub(crate) latest_day: Option<i64>,
    pub(crate) owner: Identifier,
    pub(crate) comment: Option<String>,
    pub(crate) others_may_execute: bool,
    /// `None` if the server does not count calls (`track_functions`).
    pub(crate) calls: Option<i64>,
    /// The sequence and the filters.
    pub(crate) relations: Vec<Relation>,
}

/// A partition, a filter or a sequence.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Relation {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) owner: Identifier,
    pub(crate) comment: Option<String>,
    pub(crate) grants: Vec<Grant>,
    /// The text of the partition bound.
    pub(crate) bound: Option<String>,
    /// A value that changes whenever the partition is attached.
    pub(crate) attachment: String,
    pub(crate) is_detach_pending: bool,
    /// Whether it has partitions of its own, as an adopted table may.
    pub(crate) is_partitioned: bool,
    pub(crate) replica_identity: ReplicaIdentity,
    pub(crate) index_count: u64,
    pub(crate) unique_indexes: Vec<UniqueIndex>,
    pub(crate) has_enabled_guard: bool,
    /// Whether another role owns it, and a check of it calls a function that is not built in.
    pub(crate) has_check_with_foreign_code: bool,
    pub(crate) estimated_rows: i64,
    pub(crate) bytes: i64,
    /// The rows that were inserted since the statistics were reset.
    pub(crate) inserted_rows: i64,
}

/// A unique index or an exclusion constraint.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct UniqueIndex {
    pub(crate) name: QualifiedName,
    pub(crate) columns: Vec<Identifier>,
    /// Whether it is valid, immediate, not partial, and without expressions.
    pub(crate) is_plain: bool,
}

impl Column {
    pub(crate) fn is_uuid(&self) -> bool {
        self.base_type.schema == "pg_catalog" && self.base_type.name == "uuid"
    }
}

impl Table {
    /// The tables of the guard's filters, also those that it no longer uses.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &QualifiedName> {
        self.guard.iter().flat_map(|guard| {
            let ours = guard
                .relations
                .iter()
                .filter(|table| table.is_marked() && table.owner == self.owner.name);
            ours.map(|table| &table.name)
                .filter(|name| **name != guard.names.sequence())
        })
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

    pub(crate) fn has_day_default(&self) -> bool {
        self.day_column().is_some_and(|column| column.has_default)
    }

    /// The days that have a partition with a unique index of its own.
    pub(crate) fn attached_days(&self) -> BTreeSet<Day> {
        let plain = self
            .partitions
            .iter()
            .filter(|day| !day.is_partitioned && !day.is_detach_pending);
        plain
            .filter_map(Relation::range)
            .flat_map(Range::days)
            .collect()
    }

    pub(crate) fn stored_policy(&self) -> Option<StoredPolicy> {
        marker::decode(self.policy_comment.as_ref()?).filter(StoredPolicy::is_valid)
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
        let of_guard = self.guard.iter().flat_map(|guard| &guard.relations);
        self.partitions
            .iter()
            .chain(of_guard)
            .filter(|relation| relation.is_marked())
    }
}

impl Relation {
    pub(crate) fn range(&self) -> Option<Range> {
        Range::parse(self.bound.as_ref()?)
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.comment
            .as_ref()
            .is_some_and(|comment| comment.starts_with(marker::MARKER))
    }
}
