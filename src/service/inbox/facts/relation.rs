//! A table or a sequence that belongs to an inbox: a partition, a filter or the guard's sequence.

use chrono::{DateTime, Utc};
use serde::Deserialize;
use uuid::Uuid;

use super::Trigger;
use crate::service::inbox::{
    Bound, Identifier, PartitionMarker, QualifiedName, Range, marker, range::bound_values,
};

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Relation {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) owner: Identifier,
    pub(crate) owner_lacks_rights: bool,
    pub(crate) comment: Option<String>,
    pub(crate) grants: Vec<Grant>,
    pub(crate) bound: Option<PartitionBound>,
    pub(crate) is_detach_pending: bool,
    /// Whether the partition is itself partitioned, as an adopted table may be.
    pub(crate) is_partitioned: bool,
    pub(crate) storage_parameters: Vec<String>,
    /// The last vacuum other than autovacuum. The server forgets it in a crash.
    pub(crate) vacuumed_at: Option<DateTime<Utc>>,
    /// Whether the planner's statistics say that the table is almost empty, and it no longer is.
    pub(crate) has_outgrown_statistics: bool,
    pub(crate) index_count: u64,
    pub(crate) unique_indexes: Vec<Index>,
    /// The plain indexes that a partition has instead of an adopted table's further keys.
    pub(crate) former_keys: Vec<Index>,
    pub(crate) is_unlogged: bool,
    /// Triggers cloned from the parent are listed only if enabled differently from the original.
    pub(crate) triggers: Vec<Trigger>,
    pub(crate) rules: Vec<Identifier>,
    /// The check constraints and foreign keys (in both directions) not inherited from the parent.
    pub(crate) constraints: Vec<TableObject>,
    /// The name and the type of each column. Empty for an attached partition.
    pub(crate) columns: Vec<(Identifier, String)>,
    /// The minimum and the maximum of a sequence.
    pub(crate) limits: Option<[i64; 2]>,
    /// Whether a query could miss rows (forced row-level security) or see extras (child tables).
    pub(crate) may_hide_or_add_rows: bool,
    /// Whether another role owns the table, and a check constraint calls a user-defined function.
    pub(crate) has_check_with_foreign_code: bool,
}

impl Relation {
    pub(crate) fn is_sequence(&self) -> bool {
        self.limits.is_some()
    }

    /// The range of a partition. `None` for a default partition, and for any other relation.
    pub(crate) fn range(&self) -> Option<Range> {
        self.bound?.range
    }

    /// The partition's lower bound, if that is a UUID which stands for `instant`.
    pub(crate) fn lower_uuid_at(&self, instant: DateTime<Utc>) -> Option<Uuid> {
        let lower = self.bound?.lower_uuid?;
        (self.range()?.from == Bound::At(instant)).then_some(lower)
    }

    /// The partition's upper bound, if that is a UUID which stands for `instant`.
    pub(crate) fn upper_uuid_at(&self, instant: DateTime<Utc>) -> Option<Uuid> {
        let upper = self.bound?.upper_uuid?;
        (self.range()?.to == Bound::At(instant)).then_some(upper)
    }

    /// Whether this is the user's original table. `inboxd adopt` attaches it from `MINVALUE`,
    /// except that an empty table in a UUIDv7 inbox gets a lower bound. That one is recognised by
    /// its name.
    pub(crate) fn is_adopted(&self) -> bool {
        self.range()
            .is_some_and(|range| range.from == Bound::Min || self.name.name.ends_with("_adopted"))
    }

    /// The foreign keys by which other tables reference this partition alone.
    pub(crate) fn incoming_foreign_keys(&self) -> impl Iterator<Item = &TableObject> {
        self.constraints.iter().filter(|it| it.table != self.name)
    }

    /// inboxd's comment on the partition, parsed. `None` if it is missing or was edited.
    pub(crate) fn marker(&self) -> Option<PartitionMarker> {
        PartitionMarker::parse(self.comment.as_ref()?)
    }

    /// The name and the type of each column.
    pub(crate) fn typed_columns(&self) -> impl Iterator<Item = (&str, &str)> {
        self.columns
            .iter()
            .map(|(name, type_name)| (name.0.as_str(), type_name.as_str()))
    }

    /// Whether the comment starts with inboxd's marker, whatever follows it.
    pub(crate) fn is_marked(&self) -> bool {
        self.comment
            .as_ref()
            .is_some_and(|comment| comment.starts_with(marker::MARKER))
    }
}

/// A partition's `FOR VALUES FROM (…) TO (…)`. It is parsed once, because it is compared often.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(from = "String")]
pub(crate) struct PartitionBound {
    range: Option<Range>,
    lower_uuid: Option<Uuid>,
    upper_uuid: Option<Uuid>,
}

impl<Text: AsRef<str>> From<Text> for PartitionBound {
    fn from(text: Text) -> Self {
        let (lower, upper) = bound_values(text.as_ref()).unwrap_or_default();
        Self {
            range: Range::parse(text.as_ref()),
            lower_uuid: lower.parse().ok(),
            upper_uuid: upper.parse().ok(),
        }
    }
}

/// A table's index. For an inbox, only those of keys and exclusion constraints are read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Index {
    pub(crate) name: QualifiedName,
    /// The index's key columns, leaving out expressions.
    pub(crate) columns: Vec<Identifier>,
    pub(crate) is_primary: bool,
    pub(crate) is_valid: bool,
    /// Whether this is the invalid index of a primary key or of a unique constraint.
    pub(crate) is_invalid_constraint: bool,
    pub(crate) is_partial: bool,
    pub(crate) has_expressions: bool,
    /// Whether this is a deferrable or exclusion constraint. `on conflict` treats those specially.
    pub(crate) is_deferrable_or_exclusion: bool,
    /// Whether the index has `nulls not distinct`. Only `inboxd adopt` reads this.
    pub(crate) has_equal_nulls: bool,
    /// Whether the index has a non-default operator class or collation. Only `adopt` reads this.
    pub(crate) has_other_equality: bool,
    /// The parent's index that this index is attached to, or this index itself if there is none.
    pub(crate) origin: TableObject,
}

/// With a number, this ends the name of a key that an undo has restored from a plain index.
pub(crate) const FORMER_KEY_SUFFIX: &str = "_serial_key";

impl Index {
    /// Whether this key was a plain index until an undo began.
    pub(crate) fn is_restored_key(&self) -> bool {
        let number = self.name.name.rsplit_once(FORMER_KEY_SUFFIX);
        number.is_some_and(|(_, number)| number.parse::<u32>().is_ok())
    }

    /// Whether the index can enforce the key: valid, immediate, not partial, no expressions.
    pub(crate) fn is_plain(&self) -> bool {
        self.is_valid
            && !self.is_partial
            && !self.has_expressions
            && !self.is_deferrable_or_exclusion
    }
}

/// The name of a trigger, rule, index or constraint, with the table that it belongs to.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(crate) struct TableObject {
    pub(crate) table: QualifiedName,
    pub(crate) name: Identifier,
}

impl TableObject {
    pub(crate) fn new(table: &QualifiedName, name: &Identifier) -> Self {
        Self {
            table: table.clone(),
            name: name.clone(),
        }
    }
}

/// A privilege on a table, granted to a role other than the table's owner.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Grant {
    pub(crate) role: Identifier,
    /// The privilege as `aclexplode` names it, such as `SELECT`.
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
    /// Rows are identified by the primary key, if the table has one.
    #[default]
    #[serde(rename = "d")]
    Default,
}

/// A table that stores rows of an inbox: a partition, or a sub-partition at any level.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Attachment {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    /// The oid of the inbox's partition that is this table, or contains it.
    pub(crate) partition: u32,
    /// Changes when the table or one above it is attached, and when its guard trigger is disabled
    /// or enabled.
    pub(crate) version: String,
    /// The `xmin` of the table's guard trigger.
    pub(crate) guard_version: Option<String>,
    pub(crate) is_guard_disabled: bool,
    /// Whether inboxd has looked into the table and found no row. It looks only into unchecked
    /// ones.
    #[serde(skip)]
    pub(crate) is_empty: bool,
}

/// A partition at any level, or a filter table. Direct reads of it skip the inbox's row security.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Descendant {
    pub(crate) name: QualifiedName,
    /// Whether the table stores messages. False for a filter table or a subpartitioned partition.
    pub(crate) has_messages: bool,
    pub(crate) has_row_security: bool,
    pub(crate) has_policies: bool,
    pub(crate) replica_identity: ReplicaIdentity,
    /// Whether the table has the index that its replica identity needs, by default a primary key.
    pub(crate) has_identity_index: bool,
}
