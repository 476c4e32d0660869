//! A table or a sequence that belongs to an inbox: a partition, a filter or the guard's sequence.

use serde::Deserialize;

use super::Trigger;
use crate::inbox::{Bound, Identifier, PartitionMarker, QualifiedName, Range, marker};

/// A partition, a filter or a sequence.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Relation {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) owner: Identifier,
    pub(crate) owner_lacks_rights: bool,
    pub(crate) comment: Option<String>,
    pub(crate) grants: Vec<Grant>,
    /// The text of the partition bound.
    pub(crate) bound: Option<String>,
    /// Changes whenever the partition is attached.
    pub(crate) attach_version: String,
    /// Changes whenever the guard's trigger on the partition is enabled or disabled.
    pub(crate) guard_version: Option<String>,
    pub(crate) is_detach_pending: bool,
    /// Whether it has partitions of its own, as an adopted table may.
    pub(crate) is_partitioned: bool,
    pub(crate) replica_identity: ReplicaIdentity,
    /// Such as `fillfactor=90`.
    pub(crate) storage_parameters: Vec<String>,
    pub(crate) index_count: u64,
    pub(crate) unique_indexes: Vec<Index>,
    pub(crate) is_unlogged: bool,
    /// Without the copies of the parent's triggers, unless only one of the two is enabled.
    pub(crate) triggers: Vec<Trigger>,
    pub(crate) rules: Vec<Identifier>,
    /// The checks and foreign keys, in both directions, that do not come from the parent.
    pub(crate) constraints: Vec<TableObject>,
    /// The name and the type of each column. Empty for an attached partition.
    pub(crate) columns: Vec<(Identifier, String)>,
    /// The minimum and the maximum of a sequence.
    pub(crate) limits: Option<[i64; 2]>,
    /// Whether it has forced row-level security, or tables that inherit from it.
    pub(crate) may_hide_or_add_rows: bool,
    /// Whether another role owns it, and a check of it calls a function that is not built in.
    pub(crate) has_check_with_foreign_code: bool,
}

/// An index. For an inbox only unique indexes and exclusion constraints are read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Index {
    pub(crate) name: QualifiedName,
    /// Its key columns, without expressions.
    pub(crate) columns: Vec<Identifier>,
    pub(crate) is_primary: bool,
    pub(crate) is_valid: bool,
    pub(crate) is_partial: bool,
    pub(crate) has_expressions: bool,
    /// Whether it is deferrable or an exclusion constraint. `on conflict` treats those differently.
    pub(crate) is_deferrable_or_exclusion: bool,
    /// Whether it has `nulls not distinct`. Only an adoption reads this.
    pub(crate) has_equal_nulls: bool,
    /// Whether its operator class or collation is not that of its columns. Only an adoption reads it.
    pub(crate) has_other_equality: bool,
    /// The index of the parent that a partition's index belongs to, or else that index itself.
    pub(crate) origin: TableObject,
}

impl Index {
    /// Whether it covers all rows by their columns alone, and so can serve as the key.
    pub(crate) fn is_plain(&self) -> bool {
        self.is_valid
            && !(self.is_partial || self.has_expressions || self.is_deferrable_or_exclusion)
    }
}

/// A trigger, a rule, an index or a constraint.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct TableObject {
    pub(crate) table: QualifiedName,
    pub(crate) name: Identifier,
}

/// A privilege of a role other than the owner.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Grant {
    pub(crate) role: Identifier,
    /// As `aclexplode` names it, such as `SELECT`.
    pub(crate) privilege: String,
    pub(crate) bypasses_row_security: bool,
}

/// The columns by which logical replication identifies an updated or deleted row.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(crate) enum ReplicaIdentity {
    #[serde(rename = "f")]
    Full,
    #[serde(rename = "n")]
    Nothing,
    #[serde(rename = "i")]
    Index,
    /// The primary key, if there is one.
    #[default]
    #[serde(rename = "d")]
    Default,
}

/// A partition at any level, or a filter. A role that may read it directly bypasses the inbox.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Descendant {
    pub(crate) name: QualifiedName,
    /// False for a filter, and for a partition that has partitions of its own.
    pub(crate) has_messages: bool,
    pub(crate) has_row_security: bool,
    pub(crate) has_policies: bool,
    pub(crate) replica_identity: ReplicaIdentity,
    /// Whether it has a primary key, or the index that its replica identity names.
    pub(crate) has_identity_index: bool,
}

impl Relation {
    pub(crate) fn range(&self) -> Option<Range> {
        Range::parse(self.bound.as_ref()?)
    }

    /// Whether it is the table that an adoption has attached, which has no first day.
    pub(crate) fn is_adopted(&self) -> bool {
        self.range().is_some_and(|range| range.from == Bound::Min)
    }

    /// The marker of a partition. `None` also if somebody has changed its text.
    pub(crate) fn marker(&self) -> Option<PartitionMarker> {
        PartitionMarker::parse(self.comment.as_ref()?)
    }

    /// A text that stays the same as long as no row can have entered the partition past the guard.
    pub(crate) fn attachment(&self) -> String {
        let guard_version = self.guard_version.as_deref().unwrap_or_default();
        format!("{}/{guard_version}", self.attach_version)
    }

    /// The name and the type of each column.
    pub(crate) fn typed_columns(&self) -> impl Iterator<Item = (&str, &str)> {
        self.columns.iter().map(|(name, kind)| (&*name.0, &**kind))
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.comment
            .as_ref()
            .is_some_and(|comment| comment.starts_with(marker::MARKER))
    }
}

impl TableObject {
    pub(crate) fn new(table: &QualifiedName, name: &Identifier) -> Self {
        Self {
            table: table.clone(),
            name: name.clone(),
        }
    }
}
