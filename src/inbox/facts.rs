//! What the catalog has about a table, as `sql/catalog/tables.sql` reads it. Nothing is judged here.

use chrono::{DateTime, Utc};
use serde::Deserialize;

use super::{Identifier, PartitionBy, QualifiedName, Range, StoredPolicy, marker};

/// An inbox's parent table, or a table that may become one.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Table {
    pub(crate) name: QualifiedName,
    pub(crate) owner: Owner,
    pub(crate) owner_may_create: bool,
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
    /// When inserts begin to fail, unless the adoption of the table is completed.
    pub(crate) adoption_deadline: Option<DateTime<Utc>>,
    pub(crate) guard: Option<GuardFacts>,
    pub(crate) partitions: Vec<Relation>,
    /// Partitions of other tables with names like ours, such as those of a renamed inbox.
    pub(crate) taken_names: Vec<QualifiedName>,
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
    pub(crate) type_name: String,
    pub(crate) is_not_null: bool,
    pub(crate) has_default: bool,
    pub(crate) is_identity: bool,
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
    pub(crate) function: QualifiedName,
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
    /// Whether it has a valid unique index on `message_id` alone.
    pub(crate) has_key: bool,
    pub(crate) other_unique_indexes: Vec<QualifiedName>,
    pub(crate) has_enabled_guard: bool,
    /// Whether another role owns it, and a check of it calls a function that is not built in.
    pub(crate) has_check_with_foreign_code: bool,
    pub(crate) estimated_rows: i64,
    pub(crate) bytes: i64,
    /// The rows that were inserted since the statistics were reset.
    pub(crate) inserted_rows: i64,
}

impl Table {
    /// `None` if the table is not partitioned as an inbox is.
    pub(crate) fn partition_by(&self) -> Option<PartitionBy> {
        let column = self.range_column.as_ref()?;
        [PartitionBy::ProcessedAt, PartitionBy::MessageId]
            .into_iter()
            .find(|by| by.column() == *column)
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
