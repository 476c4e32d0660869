//! The steps of an adoption: add the column, validate a check, and switch the tables.
//!
//! All rows of the old table have one `inbox_day`, so it becomes one partition without a rewrite.
//! That day is tomorrow. A partitioned table has no unique index over all its rows, so its day is
//! yesterday, and it takes no more rows.

use std::time::Duration;

use serde_json::Value;

use super::{
    facts::{Definitions, Leaf, Source, statements},
    step::AdoptionStep,
};
use crate::service::{
    inbox::{Bound, Day, Identifier, PartitionBy, QualifiedName, Range},
    inspect::{Inbox, Parent, ReplicaIdentity},
    plan::Target,
    postgres::{
        Part, Sql,
        ddl::{alter, comments, grants, partitions, triggers},
        guard, sql, sql_file,
        store::inboxes,
    },
};

/// The name of the old table within the transaction of a switch.
pub(super) const IN_TRANSIT: &str = "inboxd_in_transit";

pub(super) struct Switch<'a> {
    /// The table as it is.
    pub(super) table: &'a Parent,
    /// The inbox as it will be.
    pub(super) inbox: &'a Inbox,
    pub(super) source: &'a Source,
    pub(super) definitions: Definitions,
    /// The result of `sql/catalog/original.sql`, which the inbox keeps for an undo.
    pub(super) original: Value,
    pub(super) today: Day,
    pub(super) lock_timeout: Duration,
}

impl Switch<'_> {
    /// The steps that are left.
    pub(super) fn steps(&self) -> Vec<AdoptionStep> {
        let Source {
            leaves, progress, ..
        } = self.source;
        let mut steps = Vec::from_iter(leaves.iter().flat_map(|leaf| self.index(leaf)));
        if self.is_guarded() && progress.is_none() {
            steps.push(self.add_column());
        }
        if self.is_guarded() && progress.is_none_or(|progress| !progress.is_validated) {
            let validate = sql!(
                "alter table {table} validate constraint inboxd_adopt",
                table = self.table.name
            );
            steps.push(AdoptionStep::online(
                "read the old rows once",
                self.table,
                Part::Transaction(vec![validate]),
            ));
        }
        steps.push(self.switch());
        steps
    }

    fn is_guarded(&self) -> bool {
        self.inbox.partition_by == PartitionBy::InboxDay
    }

    /// The `inbox_day` of all rows of the old table.
    fn old_day(&self) -> Day {
        let new = self
            .today
            .plus(if self.source.is_partitioned { -1 } else { 1 });
        self.source.progress.map_or(new, |progress| progress.day)
    }

    /// The guard searches each partition by the key.
    fn index(&self, leaf: &Leaf) -> Vec<AdoptionStep> {
        let key = &self.inbox.key;
        let on_key = leaf.indexes.iter().filter(|index| {
            let first = index.columns.get(..key.columns.len()).unwrap_or_default();
            key.is_within(first)
                && !(index.has_other_equality || index.is_partial || index.has_expressions)
        });
        if on_key.clone().any(|index| index.is_valid) {
            return Vec::new();
        }
        let step =
            |title, statement| AdoptionStep::online(title, self.table, Part::Standalone(statement));
        let drop_invalid = on_key.map(|index| {
            step(
                format!("drop the unfinished index {}", index.name),
                sql!("drop index concurrently {index}", index = index.name),
            )
        });
        let create = sql!(
            "create index concurrently on {leaf} ({key})",
            leaf = leaf.name,
            key = key.names()
        );
        drop_invalid
            .chain([step(format!("index the key of {}", leaf.name), create)])
            .collect()
    }

    fn add_column(&self) -> AdoptionStep {
        let add = sql!(
            "alter table {table} add {column},
  add constraint inboxd_adopt check (inbox_day = {day}) not valid",
            table = self.table.name,
            column = partitions::day_column(self.inbox),
            day = self.old_day(),
        );
        let function = guard::create_day_function(self.inbox, self.old_day());
        AdoptionStep::exclusive(
            "add the column inbox_day",
            self.table,
            self.lock_timeout,
            vec![function],
            vec![add],
        )
    }

    fn switch(&self) -> AdoptionStep {
        let (inbox, old) = (self.inbox, self.inbox.object_names().adopted());
        let old_end = self.old_day().plus(1);
        let first_open = if self.source.is_partitioned {
            self.today.max(old_end)
        } else {
            self.old_day()
        };
        let mut before = vec![inboxes::delete(inbox.name()), inboxes::save(&inbox.stored)];
        let mut locked = [
            statements(&self.definitions.drop_properties),
            self.replace_table(&old),
            statements(&self.definitions.indexes_and_foreign_keys),
            self.attach(&old, old_end),
            statements(&self.definitions.properties),
            comments::store_policy(inbox),
            triggers::create_ctid_check(inbox),
        ]
        .concat();
        before.extend(triggers::create_change_function(inbox));
        locked.extend(triggers::create_on_day(inbox, &old));
        if self.is_guarded() {
            before.extend(guard::create(inbox, first_open));
            locked.push(sql!(
                "alter table {old} drop constraint inboxd_adopt, alter inbox_day drop default",
                old
            ));
            locked.push(guard::triggers(inbox));
        }
        if self.is_guarded() && !self.source.is_partitioned {
            // This comment follows the inbox through dumps, and ends with it.
            locked.push(sql!(
                "comment on trigger inboxd_guard on {inbox} is {original}",
                inbox = inbox.name(),
                original = format!("Before the adoption: {}", self.original),
            ));
        }
        if self.source.is_partitioned {
            locked.extend(partitions::create_day(inbox, first_open));
        }
        let title = format!(
            "make {} an inbox, with the old table as its partition {old}",
            inbox.name()
        );
        let mut step =
            AdoptionStep::exclusive(title, self.table, self.lock_timeout, before, locked);
        for membership in &self.source.memberships {
            let name = &membership.publication;
            step.script.as_login.extend([
                sql!("alter publication {name} drop table only {old}", name, old),
                membership.add(inbox.name()),
            ]);
        }
        step
    }

    /// Makes the old table the partition for all days before `end`.
    fn attach(&self, old: &QualifiedName, end: Day) -> Vec<Sql> {
        let target = Target {
            partition: old.clone(),
            range: Range {
                from: Bound::Min,
                to: Bound::At(end.start()),
            },
        };
        vec![
            partitions::attach_partition(&target, self.inbox),
            comments::mark(old),
        ]
    }

    /// Puts an empty partitioned table in the place of the old one.
    fn replace_table(&self, old: &QualifiedName) -> Vec<Sql> {
        let (table, in_transit) = (&self.table.name, self.table.name.sibling(IN_TRANSIT));
        // Logical replication sees a move as a delete, for which it needs an identity.
        let identity = if self.is_guarded() {
            self.inbox.parent.needed_identity()
        } else {
            self.table.replica_identity
        };
        let all_need_full = identity == ReplicaIdentity::Full
            && self.inbox.parent.identity_of_day(true) == identity;
        let leaves = self.source.leaves.iter();
        let without_identity = leaves.filter(|leaf| all_need_full || !leaf.has_replica_identity);
        let make_full = |leaf: &Leaf| alter::replica_identity(&leaf.name, ReplicaIdentity::Full);
        let mut statements = Vec::from_iter(without_identity.map(make_full));
        let tablespace = self.table.tablespace.as_ref();
        let tablespace = tablespace.map(|name| sql!(" tablespace {name}", name));
        statements.extend([
            rename(table, &in_transit),
            sql!(
                "create table {table} (
  like {in_transit} including all excluding indexes excluding identity excluding statistics
) partition by range ({column}){tablespace}",
                table,
                in_transit,
                column = self.inbox.parent.range_column,
                tablespace = tablespace.unwrap_or_default(),
            ),
            alter::replica_identity(table, identity),
            grants::revoke_all_on_relations(&[table]),
            move_sequences(&in_transit, table),
            rename(&in_transit, old),
            if self.is_guarded() {
                sql!("alter table {table} drop constraint inboxd_adopt", table)
            } else {
                sql!(
                    "alter table {table} add primary key ({key})",
                    table,
                    key = self.inbox.key.names()
                )
            },
        ]);
        statements
    }
}

/// Gives a table another name, and another schema if that differs. Its indexes move with it.
pub(super) fn rename(from: &QualifiedName, to: &QualifiedName) -> Sql {
    let rename = sql!(
        "alter table {table} rename to {name}",
        table = to.sibling(&from.name),
        name = Identifier(to.name.clone())
    );
    if from.schema == to.schema {
        return rename;
    }
    sql!(
        "alter table {from} set schema {schema};\n{rename}",
        from,
        schema = Identifier(to.schema.clone()),
        rename
    )
}

pub(super) fn move_sequences(from: &QualifiedName, to: &QualifiedName) -> Sql {
    sql!(
        sql_file!("adopt/move_sequences"),
        from = from.quoted(),
        to = to.quoted()
    )
}
