//! The steps of an adoption: add the column, validate a check, and switch the tables.
//!
//! All rows of the old table have one `inbox_day`, so it becomes one partition without a rewrite.
//! [`Switch::old_day`] chooses that day.

use std::time::Duration;

use super::{
    baseline::Baseline,
    facts::{Definitions, Leaf, Source, catalog_sql},
    step::AdoptionStep,
};
use crate::service::{
    inbox::{
        Bound, Day, GuardState, Identifier, Inbox, Index, Key, Parent, Partition, PartitionBy,
        PartitionMarker, QualifiedName, Range, ReplicaIdentity,
    },
    plan::Target,
    postgres::{
        Part, Sql,
        ddl::{alter, comments, grants, keep_while, partitions, schemas, triggers},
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
    pub(super) baseline: &'a Baseline,
    pub(super) retire_predecessor_sql: Vec<Sql>,
    pub(super) definitions: Definitions,
    /// The statement that records what an undo needs to know about the table.
    pub(super) record_original_sql: Sql,
    pub(super) has_rows: bool,
    pub(super) today: Day,
    pub(super) lock_timeout: Duration,
}

impl Switch<'_> {
    /// The steps that are left.
    pub(super) fn steps(&self) -> Vec<AdoptionStep> {
        let mut steps = Vec::new();
        for leaf in &self.source.leaves {
            steps.extend(self.key_index_steps(leaf));
        }

        if self.is_guarded() {
            match self.source.progress {
                None => steps.extend([self.add_column_step(), self.validate_step()]),
                Some(progress) if !progress.is_validated => steps.push(self.validate_step()),
                Some(_) => {}
            }
        }
        steps.push(self.switch_step());
        steps
    }

    /// The inbox with the old table as its partition, from which a forecast starts.
    pub(super) fn resulting_inbox(&self) -> Inbox {
        let mut inbox = self.inbox.clone();
        let old = inbox.object_names().adopted();
        inbox.partitions = vec![Partition::new(old, self.old_range())];
        if self.is_guarded() {
            let any_seed = 0;
            inbox.guard = Some(GuardState::new(any_seed, self.first_open_day()));
        }
        inbox.set_retention_starts();
        inbox
    }

    fn is_guarded(&self) -> bool {
        self.inbox.partition_by == PartitionBy::InboxDay
    }

    /// The `inbox_day` of all rows of the old table. The first rule that applies decides:
    ///
    /// 1. An adoption that has begun keeps its day, whatever rows have arrived since.
    /// 2. A partitioned table gets yesterday. It has no unique index over all its rows, and so must
    ///    take no more.
    /// 3. An empty table gets yesterday if there will be a guard, so that a user's tests meet the
    ///    daily partitions. A row that arrives before the switch does not expire early, because the
    ///    retention counts from when a run closes the table.
    /// 4. Any other table gets tomorrow, and continues taking rows.
    fn old_day(&self) -> Day {
        match self.source.progress {
            Some(progress) => progress.day,
            None if self.source.is_partitioned => self.today.plus(-1),
            None if self.is_guarded() && !self.has_rows => self.today.plus(-1),
            None => self.today.plus(1),
        }
    }

    /// The range of the old table. In a UUIDv7 inbox, an empty table rejects the same old ids as a
    /// new inbox would, so that a user's tests meet that limit at once.
    fn old_range(&self) -> Range {
        let from = match self.inbox.policy().retention {
            Some(retention) if !self.is_guarded() && !self.has_rows => {
                Bound::At(Day::containing(self.today.start() - retention).start())
            }
            Some(_) | None => Bound::Min,
        };
        Range {
            from,
            to: Bound::At(self.old_day().end()),
        }
    }

    /// The first day that takes new rows after the switch.
    fn first_open_day(&self) -> Day {
        if self.source.is_partitioned {
            self.today.max(self.old_day().plus(1))
        } else {
            self.today.max(self.old_day())
        }
    }

    /// The steps that build an index on the key, unless the leaf has a valid one. The guard
    /// searches each leaf by the key.
    fn key_index_steps(&self, leaf: &Leaf) -> Vec<AdoptionStep> {
        let key = &self.inbox.key;
        let existing: Vec<&Index> = leaf
            .indexes
            .iter()
            .filter(|index| can_search_by(index, key))
            .collect();
        if existing.iter().any(|index| index.is_valid) {
            return Vec::new();
        }

        let mut steps = Vec::new();
        // These indexes are all invalid, as an interrupted concurrent build leaves them.
        for index in existing {
            let drop = sql!("drop index concurrently {index}", index = index.name);
            let title = format!("drop the unfinished index {}", index.name);
            steps.push(AdoptionStep::online(
                title,
                self.table,
                Part::Standalone(drop),
            ));
        }

        let create = sql!(
            "create index concurrently on {leaf} ({key})",
            leaf = leaf.name,
            key = key.names()
        );
        let title = format!("create an index on the message key of {}", leaf.name);
        steps.push(AdoptionStep::online(
            title,
            self.table,
            Part::Standalone(create),
        ));
        steps
    }

    /// Adds `inbox_day`, with a check that all rows have the old day. The check is `not valid`, so
    /// that no row is read under the lock.
    fn add_column_step(&self) -> AdoptionStep {
        let add = sql!(
            "alter table {table} add {column},
  add constraint inboxd_adopt check (inbox_day = {day}) not valid",
            table = self.table.name,
            column = partitions::day_column_sql(self.inbox),
            day = self.old_day(),
        );
        let function = guard::create_day_function_sql(self.inbox, self.old_day());
        AdoptionStep::exclusive(
            "add the column inbox_day",
            self.table,
            self.lock_timeout,
            vec![schemas::take_names_sql(self.inbox), function],
            vec![add],
        )
    }

    /// Validates the check on `inbox_day`, so that the attach need not read the rows under a lock.
    fn validate_step(&self) -> AdoptionStep {
        let validate = sql!(
            "alter table {table} validate constraint inboxd_adopt",
            table = self.table.name
        );
        AdoptionStep::online(
            "read the existing rows once, to validate a check constraint",
            self.table,
            Part::Transaction(vec![validate]),
        )
    }

    /// The last step, in which the inbox takes the place of the table.
    fn switch_step(&self) -> AdoptionStep {
        let inbox = self.inbox;
        let old = inbox.object_names().adopted();

        let mut before = self.baseline.after_first_lock.clone();
        before.push(schemas::take_names_sql(inbox));
        before.extend(self.retire_predecessor_sql.clone());
        before.push(inboxes::save_sql(inbox));
        before.extend(triggers::create_change_function_sql(inbox));
        if self.is_guarded() {
            before.extend(guard::create_sql(inbox, self.first_open_day()));
        }
        if let Some(target) = self.first_partition() {
            before.extend(self.create_partition_sql(&target));
        }

        let title = format!(
            "convert {} into an inbox, with the original table as its partition {old}",
            inbox.name()
        );
        let locked = self.locked_switch_sql(&old);
        let mut step =
            AdoptionStep::exclusive(title, self.table, self.lock_timeout, before, locked);

        // A publication follows the old table and not its name, so the inbox must be added.
        for membership in &self.source.memberships {
            let name = &membership.publication;
            step.script.as_login.extend([
                sql!("alter publication {name} drop table only {old}", name, old),
                membership.add_table_sql(inbox.name()),
            ]);
        }
        step
    }

    /// The statements of the switch that inserts wait for. `old` is the old table's new name.
    fn locked_switch_sql(&self, old: &QualifiedName) -> Vec<Sql> {
        let inbox = self.inbox;
        let mut locked = self.baseline.after_exclusive_lock.clone();
        // The order matters. The definitions refer to the table by its name, so they apply to the
        // old table before `replace_table_sql`, and to the inbox after it.
        locked.extend(catalog_sql(&self.definitions.drop_properties));
        locked.extend(self.set_identity_of_leaves_sql());
        locked.extend(self.replace_table_sql(old));
        locked.extend(catalog_sql(&self.definitions.indexes_and_foreign_keys));
        locked.extend(self.attach_old_table_sql(old));
        locked.push(sql!(
            sql_file!("adopt/drop_policies"),
            table = inbox.name().quoted()
        ));
        locked.extend(catalog_sql(&self.definitions.properties));
        locked.extend(comments::store_policy_sql(inbox));
        locked.extend(keep_while::compile_sql(
            inbox,
            inbox.policy().keep_while.as_deref(),
        ));
        locked.extend(triggers::create_ctid_check_sql(inbox));
        locked.extend(triggers::create_on_partition_sql(inbox, old));

        if self.is_guarded() {
            locked.push(sql!(
                "alter table {old} drop constraint inboxd_adopt, alter inbox_day drop default",
                old
            ));
            locked.push(guard::triggers_sql(inbox));
        }

        if let Some(target) = self.first_partition() {
            locked.push(partitions::attach_sql(&target, inbox));
        }
        if self.is_guarded() && !self.source.is_partitioned {
            // The record is a comment on the guard's trigger, which must exist by now.
            locked.push(self.record_original_sql.clone());
        }
        if self.is_guarded() {
            locked.push(guard::attachments::record_all_sql(inbox));
        }
        locked
    }

    /// The daily partition that inserts need at once. `None` if the old table continues taking
    /// rows.
    fn first_partition(&self) -> Option<Target> {
        let day = self.first_open_day();
        (day > self.old_day()).then(|| Target {
            partition: self.inbox.object_names().partition(day),
            range: day.into(),
        })
    }

    /// Creates that partition after the model of the old table. This comes before the lock, because
    /// even the build of an empty index waits for the disk.
    fn create_partition_sql(&self, target: &Target) -> Vec<Sql> {
        let partition = &target.partition;
        let indexes = &self.source.plain_indexes;
        let mut statements = partitions::create_with_indexes_sql(target, self.inbox, indexes);
        statements.extend([
            sql!(
                "alter table {partition} drop constraint inboxd_adopt",
                partition
            ),
            // The creation may have set it, and the inbox's own indexes must not follow that.
            sql!("set local default_tablespace = ''"),
        ]);
        statements
    }

    /// Makes the old table the partition for all days up to its own, and marks it as inboxd's.
    fn attach_old_table_sql(&self, old: &QualifiedName) -> Vec<Sql> {
        let target = Target {
            partition: old.clone(),
            range: self.old_range(),
        };
        vec![
            partitions::attach_sql(&target, self.inbox),
            comments::set_marker_sql(old, &PartitionMarker::named(old)),
        ]
    }

    /// The inbox's replica identity. Logical replication sees a move as a delete, which needs one.
    fn identity_of_inbox(&self) -> ReplicaIdentity {
        self.inbox.parent.needed_identity()
    }

    /// Sets `replica identity full` on the leaves that have no identity, or on all of them if the
    /// inbox needs that.
    fn set_identity_of_leaves_sql(&self) -> Vec<Sql> {
        // The inbox needs `full` everywhere if even a partition with an index on the key would get
        // it.
        let has_index = true;
        let all_need_full = self.identity_of_inbox() == ReplicaIdentity::Full
            && self.inbox.parent.needed_identity_of_partition(has_index) == ReplicaIdentity::Full;

        self.source
            .leaves
            .iter()
            .filter(|leaf| all_need_full || !leaf.has_replica_identity)
            .map(|leaf| alter::replica_identity_sql(&leaf.name, ReplicaIdentity::Full))
            .collect()
    }

    /// Puts an empty partitioned table in the place of the old one, which gets the name `old`.
    fn replace_table_sql(&self, old: &QualifiedName) -> Vec<Sql> {
        let table = &self.table.name;
        let in_transit = table.sibling(IN_TRANSIT);
        let mut replace = vec![
            rename_table_sql(table, &in_transit),
            self.create_parent_sql(&in_transit),
            alter::replica_identity_sql(table, self.identity_of_inbox()),
            grants::revoke_all_on_relations_sql(&[table]),
            move_sequences_sql(&in_transit, table),
            rename_table_sql(&in_transit, old),
        ];

        if self.is_guarded() {
            // The new table has copied this check, which only the old one needs.
            replace.push(sql!(
                "alter table {table} drop constraint inboxd_adopt",
                table
            ));
        } else {
            // Consumers may name the key, as in `on conflict on constraint`.
            replace.extend(catalog_sql(&self.source.key_definitions));
        }
        replace
    }

    /// Creates the partitioned table, with the columns and the checks of `model`.
    fn create_parent_sql(&self, model: &QualifiedName) -> Sql {
        let tablespace = match &self.table.tablespace {
            Some(name) => sql!(" tablespace {name}", name),
            None => Sql::default(),
        };
        sql!(
            "create table {table} (
  like {model} including all excluding indexes excluding identity excluding statistics
) partition by range ({column}){tablespace}",
            table = self.table.name,
            model,
            column = self.inbox.parent.range_column,
            tablespace,
        )
    }
}

/// Whether the index begins with the columns of the key, and compares them as the guard does.
fn can_search_by(index: &Index, key: &Key) -> bool {
    if index.has_other_equality || index.is_partial || index.has_expressions {
        return false;
    }
    index
        .columns
        .get(..key.columns.len())
        .is_some_and(|leading| key.is_within(leading))
}

/// Gives a table another name and another schema, where those differ. Its indexes move with it.
pub(super) fn rename_table_sql(from: &QualifiedName, to: &QualifiedName) -> Sql {
    let mut statements = Vec::new();
    if from.schema != to.schema {
        let schema = Identifier(to.schema.clone());
        statements.push(sql!("alter table {from} set schema {schema}", from, schema));
    }
    if from.name != to.name {
        statements.push(sql!(
            "alter table {table} rename to {name}",
            table = to.sibling(&from.name),
            name = Identifier(to.name.clone())
        ));
    }
    Sql::join(statements, ";\n")
}

/// Hands the sequences of serial and identity columns over to another table.
pub(super) fn move_sequences_sql(from: &QualifiedName, to: &QualifiedName) -> Sql {
    sql!(
        sql_file!("adopt/move_sequences"),
        from = from.quoted(),
        to = to.quoted()
    )
}
