//! The facts about a table, as `sql/catalog/tables.sql` reads them. `inspect/` checks them.

use std::collections::BTreeSet;

use serde::Deserialize;

use super::{
    Attachment, Descendant, Grant, Index, Publication, Relation, ReplicaIdentity, RoleFacts,
    TableObject, Trigger,
};
use crate::service::inbox::{
    Day, GuardState, Identifier, ObjectNames, PartitionBy, QualifiedName, Range, StoredPolicy,
    marker,
};

/// The one column that inboxd adds to a table.
pub(crate) const DAY_COLUMN: &str = "inbox_day";

const POSTGRESQL_18: u32 = 180_000;

/// An inbox's parent table, or a table that may become one.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Parent {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) owner: Owner,
    /// Whether the owner has `create` on the schema of inboxd's objects, or else on the table's.
    pub(crate) owner_may_create: bool,
    /// Whether `select`, `insert` or `update` was revoked from the owner.
    pub(crate) owner_lacks_rights: bool,
    pub(crate) schemas_closed_to_owner: Vec<Identifier>,
    pub(crate) owner_may_create_schemas: bool,
    pub(crate) owner_may_use_control_schema: bool,
    pub(crate) database: Identifier,
    /// Whether the database has `allow_connections false`.
    pub(crate) is_database_closed: bool,
    /// Whether the database has `connection limit 0`.
    pub(crate) is_connection_limit_zero: bool,
    /// The partition key. `None` unless the table is partitioned by range on a single column.
    pub(crate) range_column: Option<Identifier>,
    /// The comment on the partition key column, where inboxd stores the policy.
    pub(crate) policy_comment: Option<String>,
    pub(crate) columns: Vec<Column>,
    pub(crate) grants: Vec<Grant>,
    /// The sequences of the table's columns whose next value is out of range, so inserts fail.
    #[serde(skip)]
    pub(crate) exhausted_sequences: Vec<QualifiedName>,
    pub(crate) indexed_sequences: Vec<IndexedSequence>,
    #[serde(skip)]
    pub(crate) roles: Vec<RoleFacts>,
    pub(crate) tablespace: Option<Identifier>,
    pub(crate) replica_identity: ReplicaIdentity,
    pub(crate) has_row_security: bool,
    pub(crate) forces_row_security: bool,
    /// PostgreSQL's `server_version_num`, such as 150004 for 15.4.
    pub(crate) server_version: u32,
    /// The parent's own indexes. With `inbox_day`, the unique key exists only on the partitions.
    pub(crate) unique_indexes: Vec<Index>,
    /// The publications that include the table, its partitions, or the schema of inboxd's objects.
    #[serde(skip)]
    pub(crate) publications: Vec<Publication>,
    pub(crate) citus: Citus,
    /// The tables that this table references, or is referenced by, through foreign keys.
    pub(crate) related_tables: Vec<QualifiedName>,
    /// The foreign keys by which this table references others.
    pub(crate) foreign_keys: Vec<TableObject>,
    /// The foreign keys that reference this table itself, or a partition of one of its partitions.
    pub(crate) incoming_foreign_keys: Vec<TableObject>,
    /// Whether a check constraint was added as `not valid`.
    pub(crate) has_unvalidated_check: bool,
    pub(crate) triggers: Vec<Trigger>,
    /// The table's rewrite rules (`create rule`) on insert or update.
    pub(crate) rules: Vec<Identifier>,
    /// The key columns, taken from the trigger `inboxd_key`, which rejects updates of them.
    pub(crate) key_trigger_columns: Vec<Identifier>,
    /// inboxd's functions, sequence and filter tables. `None` if none of inboxd's triggers exists.
    pub(crate) objects: Option<OwnObjects>,
    /// The tables that the catalog lists as partitions, including a default partition. The life
    /// cycle is in `Inbox::partitions`, which also has the detached and the lost ones.
    pub(crate) partition_relations: Vec<Relation>,
    pub(crate) descendants: Vec<Descendant>,
    /// The table's oid and the transaction that created it. A restore or `pg_upgrade` changes it.
    pub(crate) table_version: String,
    /// The `xmin` of the table's guard trigger.
    pub(crate) guard_version: Option<String>,
    /// The tables that store the rows, without those whose detach has begun.
    pub(crate) attachments: Vec<Attachment>,
}

impl Parent {
    /// The partitions, without one whose detach has begun.
    pub(crate) fn attached(&self) -> impl Iterator<Item = &Relation> {
        self.partition_relations
            .iter()
            .filter(|partition| !partition.is_detach_pending)
    }

    /// The schema and the prefix of the functions that the table's triggers call, or else those of
    /// its partitions. `None` without such a trigger.
    pub(crate) fn object_prefix(&self) -> Option<&QualifiedName> {
        Some(&self.objects.as_ref()?.names.prefix)
    }

    /// The relations whose names match those of the guard's sequence, its filter tables, and the
    /// tables of saved rows.
    pub(crate) fn guard_relations(&self) -> impl Iterator<Item = &Relation> {
        self.objects.iter().flat_map(|objects| &objects.relations)
    }

    pub(crate) fn guard_relation(&self, name: &QualifiedName) -> Option<&Relation> {
        self.guard_relations()
            .find(|relation| relation.name == *name)
    }

    /// The guard's filter tables, including old ones that are no longer in use.
    pub(crate) fn filters(&self) -> impl Iterator<Item = &Relation> {
        self.guard_relations().filter(|relation| {
            // A run drops old filters, so a matching name is not enough.
            let is_ours = relation.is_marked() && relation.owner == self.owner.name;
            let is_saved_rows_table = self
                .objects
                .as_ref()
                .is_some_and(|it| it.names.day_of_saved_rows(&relation.name).is_some());
            // The guard's other relations are its sequence and the parent of the filter tables.
            let is_filter =
                !relation.is_sequence() && !relation.is_partitioned && !is_saved_rows_table;
            is_ours && is_filter
        })
    }

    /// The filter tables that a guard in this state does not use.
    pub(crate) fn old_filters(&self, state: &GuardState) -> impl Iterator<Item = &Relation> {
        let current = match (&self.objects, &state.filter) {
            (Some(objects), Some(filter)) => Some(objects.names.filter(filter.number)),
            _ => None,
        };
        self.filters()
            .filter(move |table| Some(&table.name) != current.as_ref())
    }

    /// The functions that inboxd has created for this table.
    pub(crate) fn functions(&self) -> impl Iterator<Item = &Function> {
        self.objects.iter().flat_map(|objects| &objects.functions)
    }

    /// A UUIDv7 inbox has no guard, even if a dropped inbox has left one under the same name.
    pub(crate) fn guard_function(&self) -> Option<&Function> {
        if self.partition_by() == Some(PartitionBy::MessageId) {
            return None;
        }
        let objects = self.objects.as_ref()?;
        objects.function(&objects.names.guard())
    }

    /// The function behind the default of `inbox_day`.
    pub(crate) fn day_function(&self) -> Option<&Function> {
        let objects = self.objects.as_ref()?;
        objects.function(&objects.names.day_function())
    }

    /// Whether the owner can write the record of checked attachments. If not, there is a defect.
    pub(crate) fn can_record_attachments(&self) -> bool {
        self.day_function()
            .is_some_and(|function| function.owner == self.owner.name)
    }

    /// Whether a table got its guard trigger together with the inbox, and nobody has touched it.
    pub(crate) fn has_guarded_from_start(&self, attachment: &Attachment) -> bool {
        attachment.guard_version == self.guard_version
    }

    /// The state in the comment on the guard's function. `None` if it is missing or unreadable.
    pub(crate) fn guard_state(&self) -> Option<GuardState> {
        let comment = self.guard_function()?.comment.as_ref()?;
        marker::decode(comment)
    }

    pub(crate) fn is_distributed(&self) -> bool {
        self.citus == Citus::Distributed
    }

    /// Whether the table is partitioned by `inbox_day`, and so needs the guard to find duplicates.
    pub(crate) fn is_guarded(&self) -> bool {
        matches!(&self.range_column, Some(name) if name.0 == DAY_COLUMN)
    }

    /// How the table is partitioned. `None` unless it is by range on `inbox_day` or on a UUID
    /// column.
    pub(crate) fn partition_by(&self) -> Option<PartitionBy> {
        let column = self.column(self.range_column.as_ref()?)?;
        if column.name.0 == DAY_COLUMN {
            Some(PartitionBy::InboxDay)
        } else if column.is_uuid() {
            Some(PartitionBy::MessageId)
        } else {
            None
        }
    }

    pub(crate) fn column(&self, name: &Identifier) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == *name)
    }

    /// Whether one of the index's columns is a serial or an identity column.
    pub(crate) fn has_serial_in(&self, index: &Index) -> bool {
        let mut columns = index.columns.iter().filter_map(|name| self.column(name));
        columns.any(Column::is_serial)
    }

    pub(crate) fn day_column(&self) -> Option<&Column> {
        self.column(&Identifier(DAY_COLUMN.into()))
    }

    /// The function that the default of `inbox_day` calls. `None` if the column or its default is
    /// missing, or if the default is not a plain call.
    pub(crate) fn default_function(&self) -> Option<QualifiedName> {
        let call = self.day_column()?.default.as_ref()?;
        call.strip_suffix("()")?.parse().ok()
    }

    /// The days that have an attached partition, leaving out partitions that are subpartitioned.
    pub(crate) fn attached_days(&self) -> BTreeSet<Day> {
        self.attached()
            .filter(|partition| !partition.is_partitioned)
            .filter_map(Relation::range)
            .flat_map(Range::days)
            .collect()
    }

    /// The policy in the column comment. `None` if it is missing, invalid, or from a newer inboxd.
    pub(crate) fn stored_policy(&self) -> Option<StoredPolicy> {
        marker::decode(self.policy_comment.as_ref()?).filter(StoredPolicy::is_valid)
    }

    /// Whether the column comment holds a policy that is invalid, or comes from a newer inboxd.
    pub(crate) fn has_unreadable_policy(&self) -> bool {
        self.policy_comment
            .as_deref()
            .is_some_and(marker::has_state)
            && self.stored_policy().is_none()
    }

    /// The consumer roles of the stored policy. They have already been granted their privileges.
    pub(crate) fn stored_consumer_roles(&self) -> Vec<Identifier> {
        self.stored_policy()
            .map(|stored| stored.policy.consumer_roles)
            .unwrap_or_default()
    }

    /// Whether the table has a policy, or a partition with inboxd's comment. An archive or a copy
    /// can have them too, so only `inspect/census.rs` can tell whether it is an inbox.
    pub(crate) fn has_our_comments(&self) -> bool {
        let has_policy = self
            .policy_comment
            .as_deref()
            .is_some_and(marker::has_state);
        has_policy || self.partition_relations.iter().any(Relation::is_marked)
    }

    /// Whether the table is an inbox, or has inboxd's triggers or a function behind `inbox_day`, as
    /// after `inboxd unmanage` or during an adoption.
    pub(crate) fn uses_our_objects(&self) -> bool {
        self.has_our_comments() || self.objects.is_some() || self.default_function().is_some()
    }

    pub(crate) fn default_partition(&self) -> Option<&Relation> {
        self.partition_relations
            .iter()
            .find(|partition| partition.range().is_none())
    }

    /// The partitions, filters, saved rows and sequence that inboxd has made or adopted.
    pub(crate) fn our_relations(&self) -> impl Iterator<Item = &Relation> {
        self.partition_relations
            .iter()
            .chain(self.guard_relations())
            .filter(|relation| relation.is_marked())
    }

    /// Whether inboxd may add triggers to the table. A UUIDv7 inbox gets none if Citus is
    /// installed, because they would keep Citus from distributing it.
    pub(crate) fn takes_triggers(&self) -> bool {
        self.is_guarded() || self.citus == Citus::Absent
    }

    /// Whether the partition has the trigger that records a `truncate`, as inboxd creates it.
    pub(crate) fn has_change_trigger(&self, partition: &Relation) -> bool {
        self.objects.as_ref().is_some_and(|objects| {
            partition
                .triggers
                .contains(&Trigger::of_partition_changes(&objects.names))
        })
    }

    /// The triggers that call one of inboxd's functions, but that somebody has renamed.
    pub(crate) fn renamed_triggers(&self) -> impl Iterator<Item = &Trigger> {
        self.triggers.iter().filter(|trigger| {
            !trigger.has_our_name()
                && self
                    .functions()
                    .any(|function| function.name == trigger.function)
        })
    }

    /// The roles that can read every row of the inbox. Only they may read partitions directly,
    /// because the inbox's row-level security does not apply there.
    pub(crate) fn readers(&self) -> BTreeSet<&Identifier> {
        self.grants_of("SELECT")
            .filter(|grant| !self.has_row_security || grant.bypasses_row_security)
            .map(|grant| &grant.role)
            .collect()
    }

    /// The roles that can read the inbox but not insert. They may also dump the schema `inboxd`.
    pub(crate) fn backup_roles(&self) -> BTreeSet<&Identifier> {
        let writers = self.grants_of("INSERT").map(|grant| &grant.role).collect();
        &self.readers() - &writers
    }

    fn grants_of(&self, privilege: &str) -> impl Iterator<Item = &Grant> {
        self.grants
            .iter()
            .filter(move |grant| grant.privilege == privilege)
    }

    /// The replica identity that the parent needs. With `publish_via_partition_root`, a subscriber
    /// uses it to find the rows that the guard moves, and the parent usually has no primary key.
    pub(crate) fn needed_identity(&self) -> ReplicaIdentity {
        let lacks_identity = match self.replica_identity {
            ReplicaIdentity::Default => !self.unique_indexes.iter().any(|index| index.is_primary),
            // The user's choice of `nothing` is overridden only if there is a guard to move rows.
            ReplicaIdentity::Nothing => self.is_guarded(),
            ReplicaIdentity::Full | ReplicaIdentity::Index => false,
        };
        let is_published_via_root = self
            .publications
            .iter()
            .any(|publication| publication.is_via_root);
        // If a publication has a column list, `replica identity full` would make every update fail.
        let has_column_list = self
            .publications
            .iter()
            .any(|publication| publication.has_column_list(self.oid));

        if lacks_identity && is_published_via_root && !has_column_list {
            ReplicaIdentity::Full
        } else {
            self.replica_identity
        }
    }

    /// The replica identity that a partition needs, given whether it has an index to identify rows.
    pub(crate) fn needed_identity_of_partition(&self, has_index: bool) -> ReplicaIdentity {
        match self.needed_identity() {
            ReplicaIdentity::Nothing => ReplicaIdentity::Nothing,
            ReplicaIdentity::Default if has_index => ReplicaIdentity::Default,
            // `full` would make updates fail, so the index has to do.
            ReplicaIdentity::Full | ReplicaIdentity::Index
                if has_index && self.has_unpublished_column() =>
            {
                ReplicaIdentity::Default
            }
            ReplicaIdentity::Default | ReplicaIdentity::Full | ReplicaIdentity::Index => {
                ReplicaIdentity::Full
            }
        }
    }

    /// Whether the table has a generated column on PostgreSQL 18 or later. Such a column is not
    /// published by default, so `replica identity full` would make updates fail.
    pub(crate) fn has_unpublished_column(&self) -> bool {
        self.server_version >= POSTGRESQL_18
            && self.columns.iter().any(|column| column.is_generated)
    }
}

#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Owner {
    pub(crate) name: Identifier,
    /// Whether this session may `set role` to the owner.
    pub(crate) is_available: bool,
}

/// Whether Citus is in use for a table. `postgres/citus.rs` lists the consequences.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Citus {
    #[default]
    Absent,
    Installed,
    /// Citus keeps the table's rows in shards: it is distributed, or a foreign key connects it to a
    /// reference table.
    Distributed,
}

/// The sequence of a column that is in an index.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(crate) struct IndexedSequence {
    pub(crate) oid: u32,
    pub(crate) name: QualifiedName,
    pub(crate) column: Identifier,
    /// Whether the table's owner may select from the sequence.
    pub(crate) is_readable: bool,
    /// Whether a partition lacks an ordinary index that begins with the column.
    pub(crate) needs_scan: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: Identifier,
    /// The column's type, or the underlying type if that is a domain.
    pub(crate) base_type: QualifiedName,
    pub(crate) is_not_null: bool,
    pub(crate) is_generated: bool,
    /// The column's type as `format_type` prints it, such as `character varying(40)`.
    pub(crate) declared_type: String,
    pub(crate) default: Option<String>,
    pub(crate) is_enum: bool,
    pub(crate) is_identity: bool,
    pub(crate) comment: Option<String>,
}

impl Column {
    /// Whether the column is a serial or an identity column.
    pub(crate) fn is_serial(&self) -> bool {
        let default = self.default.as_deref().unwrap_or_default();
        self.is_identity || default.starts_with("nextval(")
    }

    /// The largest id that a sequence can give the column. `None` unless it is a serial number.
    pub(crate) fn largest_serial_id(&self) -> Option<i64> {
        match self.base_type.name.as_str() {
            _ if !self.is_serial() => None,
            "int2" => Some(i16::MAX.into()),
            "int4" => Some(i32::MAX.into()),
            "int8" | "numeric" => Some(i64::MAX),
            _ => None,
        }
    }

    pub(crate) fn is_uuid(&self) -> bool {
        self.base_type.schema == "pg_catalog" && self.base_type.name == "uuid"
    }
}

/// The objects that inboxd has created for an inbox, apart from its partitions.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct OwnObjects {
    pub(crate) names: ObjectNames,
    /// The latest day with inserts, from the guard's sequence. `None` if it is unset or unreadable.
    pub(crate) latest_day: Option<i64>,
    pub(crate) functions: Vec<Function>,
    /// The guard's sequence and its filter tables.
    pub(crate) relations: Vec<Relation>,
}

impl OwnObjects {
    pub(crate) fn function(&self, name: &QualifiedName) -> Option<&Function> {
        self.functions
            .iter()
            .find(|function| function.name == *name)
    }

    pub(crate) fn relation(&self, name: &QualifiedName) -> Option<&Relation> {
        self.relations
            .iter()
            .find(|relation| relation.name == *name)
    }
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Function {
    pub(crate) name: QualifiedName,
    pub(crate) owner: Identifier,
    pub(crate) comment: Option<String>,
    /// The SHA-256 of the function's body.
    pub(crate) checksum: String,
    /// Volatility, `security definer` and settings in one string, such as `volatile definer`.
    pub(crate) attributes: String,
    pub(crate) owner_may_execute: bool,
    pub(crate) all_may_execute: bool,
    pub(crate) others_may_execute: bool,
}

#[cfg(test)]
mod tests {
    use crate::service::fixtures::*;

    #[test]
    fn only_inboxds_own_plain_tables_count_as_filters() {
        cases! {
            given facts = Facts::guarded();
            check brief(facts.table.filters().map(|filter| &filter.name));

            unchanged() => "days.inbox_filter_1";
            facts.filter_table().comment = None => "";
            facts.filter_table().owner = id("intruder") => "";
            facts.filter_table().is_partitioned = true => "";
        }
    }

    #[test]
    fn a_relation_of_the_guard_is_found_by_its_name() {
        let table = Facts::guarded().table;
        let found = table.guard_relation(&ours("filter_1")).unwrap();
        assert_eq!(found.name, ours("filter_1"));
        assert!(table.guard_relation(&ours("filter_2")).is_none());
    }

    #[test]
    fn only_an_attached_plain_partition_can_take_the_rows_of_its_day() {
        cases! {
            given facts = Facts::guarded();
            check facts.table.attached_days().first();

            unchanged() => Some(&day(18));
            facts.adopt() => Some(&day(18));
            facts.adopt().is_partitioned = true => Some(&day(19));
            facts.partition(18).is_detach_pending = true => Some(&day(19));
        }
    }

    #[test]
    fn the_grants_show_which_roles_are_consumers_and_which_make_backups() {
        let mut table = Facts::guarded().table;
        table
            .grants
            .extend([grant("backup", "SELECT"), grant("importer", "INSERT")]);

        assert_eq!(brief(table.readers()), "backup, consumers");
        assert_eq!(brief(table.backup_roles()), "backup");
    }
}
