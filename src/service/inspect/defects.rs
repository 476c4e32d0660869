//! Finds the defects of an inbox: the ways in which it differs from what inboxd would create.
//! `init`, `adopt`, the planner and the health checks all use this one definition.

use std::collections::BTreeSet;

use super::{FixedFunction, adjustments, consumer_access, guard_defects};
use crate::service::inbox::{
    Defect, GuardState, Key, Parent, PartitionBy, QualifiedName, Relation, StoredPolicy,
    TableObject, Trigger, marker,
};

/// Checks that a table is partitioned and keyed as an inbox must be, and returns its key. If
/// `wanted` is `None`, either kind of partitioning is accepted. An inbox of a version that is
/// newer or too old is refused too.
pub(crate) fn check_layout(table: &Parent, wanted: Option<PartitionBy>) -> Result<Key, Defect> {
    check_version(table)?;
    if table.is_guarded() && table.is_distributed() {
        return Err(Defect::TakenOverByCitus(table.foreign_keys.clone()));
    }

    let Some(found) = table.partition_by() else {
        // Only a table that was partitioned by `inbox_day` has a guard.
        if let Some(column) = &table.range_column
            && table.guard_state().is_some()
        {
            return Err(Defect::RenamedDayColumn(column.clone()));
        }
        return Err(Defect::OtherPartitionKey(wanted.unwrap_or_default()));
    };
    if let Some(wanted) = wanted
        && wanted != found
    {
        return Err(Defect::OtherPartitionKey(wanted));
    }

    Key::of(table).ok_or(Defect::UnknownKey)
}

fn check_version(table: &Parent) -> Result<(), Defect> {
    let mut comments = table
        .functions()
        .filter_map(|function| function.comment.as_deref());
    if comments.any(marker::is_newer) {
        return Err(Defect::NewerVersion);
    }

    let guard = table
        .guard_function()
        .filter(|guard| guard.comment.as_deref().is_some_and(marker::is_too_old))
        .map(|guard| guard.name.clone());
    let comment = table.policy_comment.clone();
    let old_comment = comment.filter(|comment| marker::is_too_old(comment));
    let policy = table.range_column.clone().zip(old_comment);
    if guard.is_some() || policy.is_some() {
        return Err(Defect::OldVersion { guard, policy });
    }
    Ok(())
}

/// Lists the defects of a table that has passed the basic checks in [`check_layout`].
pub(super) fn find(table: &Parent, key: &Key, stored: &StoredPolicy) -> Vec<Defect> {
    let checks = [
        other_owner(table),
        missing_key(table, key),
        missing_change_trigger(table),
        missing_ctid_check(table),
        unprotected_partitions(table),
        wrong_replica_identity(table),
        unreadable_policy(table),
        other_unique_indexes(table, key, stored),
        before_triggers(table),
        after_triggers(table),
        unmarked_partitions(table),
        exhausted_sequences(table),
        rewrite_rules(table),
        partition_constraints(table),
        unlogged_partitions(table),
        forced_row_security(table),
        default_partition(table),
        incoming_foreign_keys(table),
    ];
    let mut defects: Vec<_> = checks.into_iter().flatten().collect();

    // A change of owner also removes privileges, so only that cause is reported. It does not
    // explain why the inbox's owner would lack privileges on the inbox itself.
    let is_explained_by_owner = other_owner(table).is_some() && !table.owner_lacks_rights;
    if !is_explained_by_owner {
        defects.extend(access_defects(table, stored));
    }

    if table.is_guarded() {
        for defect in guard_defects::find(table, key) {
            defects.push(Defect::Guard(defect));
        }
    }
    defects
}

/// The defects that the user's triggers and rules cause. `adopt` refuses a table that has them.
pub(crate) fn trigger_and_rule_defects(table: &Parent) -> Vec<Defect> {
    [
        before_triggers(table),
        after_triggers(table),
        rewrite_rules(table),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Finds inboxd's tables and functions whose owner is not the owner of the inbox.
fn other_owner(table: &Parent) -> Option<Defect> {
    let owner = &table.owner.name;
    let relations: Vec<_> = table
        .our_relations()
        .filter(|relation| relation.owner != *owner)
        .map(|relation| relation.name.clone())
        .collect();
    let functions: Vec<_> = table
        .functions()
        .filter(|function| function.owner != *owner)
        .map(|function| function.name.clone())
        .collect();

    if relations.is_empty() && functions.is_empty() {
        return None;
    }
    Some(Defect::OtherOwner {
        owner: owner.clone(),
        relations,
        functions,
    })
}

/// Finds the attached partitions that lack a unique index on the key.
fn missing_key(table: &Parent, key: &Key) -> Option<Defect> {
    let partitions = partitions_where(table, |partition| {
        // An adopted table that is itself partitioned takes no new rows, and needs no unique index.
        let is_exempt = partition.is_partitioned && partition.is_adopted();
        !is_exempt && !key.is_unique_in(partition)
    })?;

    // A UUIDv7 inbox has its unique index on the parent, so the parent is reported.
    let tables = if table.is_guarded() {
        partitions
    } else {
        vec![table.name.clone()]
    };
    let mut indexes = table.unique_indexes.iter();
    let invalid_key = indexes.find(|it| it.is_invalid_constraint && it.columns == key.names());
    Some(Defect::MissingKey {
        key: key.clone(),
        tables,
        invalid_key: invalid_key.cloned().map(Box::new),
    })
}

/// Finds the partitions that lack the change trigger. The list is empty if only the trigger's
/// function is damaged.
fn missing_change_trigger(table: &Parent) -> Option<Defect> {
    if !table.takes_triggers() {
        return None;
    }

    let partitions: Vec<_> = table
        .partition_relations
        .iter()
        .filter(|partition| partition.is_marked() && !table.has_change_trigger(partition))
        .map(|partition| partition.name.clone())
        .collect();
    if partitions.is_empty() && FixedFunction::NoteChange.is_intact(table) {
        return None;
    }
    Some(Defect::MissingChangeTrigger(partitions))
}

fn missing_ctid_check(table: &Parent) -> Option<Defect> {
    let is_missing = table.takes_triggers() && !guard_defects::has_intact_ctid_check(table);
    is_missing.then_some(Defect::MissingCtidCheck)
}

/// Finds the partitions and filters that need row-level security and lack it. A direct read of one
/// would bypass the inbox's policies.
fn unprotected_partitions(table: &Parent) -> Option<Defect> {
    let partitions = adjustments(table)
        .into_iter()
        .filter(|adjustment| adjustment.row_security == Some(true))
        .map(|adjustment| adjustment.table);
    non_empty(partitions).map(Defect::UnprotectedPartitions)
}

/// Finds the tables with a wrong replica identity. It matters only if the inbox is published.
fn wrong_replica_identity(table: &Parent) -> Option<Defect> {
    if table.publications.is_empty() {
        return None;
    }
    let tables = adjustments(table)
        .into_iter()
        .filter(|adjustment| adjustment.replica_identity.is_some())
        .map(|adjustment| adjustment.table);
    non_empty(tables).map(Defect::WrongIdentity)
}

fn unreadable_policy(table: &Parent) -> Option<Defect> {
    table
        .has_unreadable_policy()
        .then_some(Defect::UnreadablePolicy)
}

/// Finds unique indexes that were added after the table became an inbox, and any deferrable or
/// exclusion constraint. They matter only in partitions that still take rows.
fn other_unique_indexes(table: &Parent, key: &Key, stored: &StoredPolicy) -> Option<Defect> {
    let guard = table.guard_state();

    // An index of the parent has a copy in each partition, and is reported once.
    let mut origins = BTreeSet::new();
    // An adoption leaves no key on a guarded parent, so none of its keys can be an accepted one.
    for index in &table.unique_indexes {
        if table.is_guarded() && !key.is_within(&index.columns) {
            origins.insert(index.origin.clone());
        }
    }
    for partition in table.attached() {
        if is_closed(partition, guard.as_ref()) {
            continue;
        }
        // The oldest indexes come first, and `other_keys` of them were there from the start.
        let accepted = stored.other_keys.max(partition.former_keys.len());
        let added = key.other_indexes(partition).skip(accepted);
        let unsupported = partition
            .unique_indexes
            .iter()
            .filter(|index| index.is_deferrable_or_exclusion);
        origins.extend(added.chain(unsupported).map(|index| index.origin.clone()));
    }
    non_empty(origins).map(Defect::OtherUniqueIndexes)
}

/// Finds the user's triggers that can change or drop a new row, or one that the guard moves.
fn before_triggers(table: &Parent) -> Option<Defect> {
    let triggers = users_triggers(table, |trigger| {
        let sees_messages =
            trigger.is_on_insert() || (table.is_guarded() && trigger.fires_for_moves());
        can_change_rows(trigger) && sees_messages
    });
    triggers.map(Defect::BeforeTriggers)
}

/// Finds the user's other triggers that fire when the guard moves the stored row of a duplicate.
/// They include `before` triggers for each statement, which cannot change a row.
fn after_triggers(table: &Parent) -> Option<Defect> {
    let triggers = users_triggers(table, |trigger| {
        !can_change_rows(trigger) && table.is_guarded() && trigger.fires_for_moves()
    });
    triggers.map(Defect::AfterTriggers)
}

/// Whether a user's trigger fires only for new messages, and so never for a duplicate.
pub(crate) fn has_trigger_for_new_rows(table: &Parent) -> bool {
    let triggers = users_triggers(table, |trigger| {
        trigger.is_for_each_row() && trigger.is_on_insert() && !trigger.is_before()
    });
    !table.is_guarded() && triggers.is_some()
}

/// Finds the partitions that have lost inboxd's comment. Their trigger shows that they once had it.
fn unmarked_partitions(table: &Parent) -> Option<Defect> {
    let has_lost_marker =
        |partition: &Relation| partition.marker().is_none() && table.has_change_trigger(partition);
    partitions_where(table, has_lost_marker).map(Defect::UnmarkedPartitions)
}

fn exhausted_sequences(table: &Parent) -> Option<Defect> {
    non_empty(table.exhausted_sequences.clone()).map(Defect::ExhaustedSequences)
}

/// Finds the rules (`create rule`) on the inbox and on its attached partitions.
fn rewrite_rules(table: &Parent) -> Option<Defect> {
    let mut rules = Vec::new();
    for partition in table.attached() {
        for rule in &partition.rules {
            rules.push(TableObject::new(&partition.name, rule));
        }
    }
    for rule in &table.rules {
        rules.push(TableObject::new(&table.name, rule));
    }
    non_empty(rules).map(Defect::Rules)
}

/// Finds the constraints that only a partition has, and that can make an insert fail. The adopted
/// table is the user's own, and is not checked.
fn partition_constraints(table: &Parent) -> Option<Defect> {
    let guard = table.guard_state();

    let mut constraints = Vec::new();
    for partition in table.attached().filter(|partition| !partition.is_adopted()) {
        for constraint in &partition.constraints {
            let can_fail_inserts = if constraint.table == partition.name {
                !is_closed(partition, guard.as_ref())
            } else {
                // Foreign keys to closed partitions matter too: the guard moves rows out of them.
                table.is_guarded()
            };
            if can_fail_inserts {
                constraints.push(constraint.clone());
            }
        }
    }
    non_empty(constraints).map(Defect::PartitionConstraints)
}

/// Finds the unlogged partitions, which a crash would empty. The adopted table is the user's own,
/// and is not checked.
fn unlogged_partitions(table: &Parent) -> Option<Defect> {
    partitions_where(table, |partition| {
        partition.is_unlogged && !partition.is_adopted()
    })
    .map(Defect::UnloggedPartitions)
}

/// Finds row-level security that hides rows from the guard. The guard runs as the owner, so that
/// happens only if it is forced.
fn forced_row_security(table: &Parent) -> Option<Defect> {
    let hides_rows = table.is_guarded() && table.has_row_security && table.forces_row_security;
    hides_rows.then_some(Defect::ForcedRowSecurity)
}

fn default_partition(table: &Parent) -> Option<Defect> {
    let partition = table.default_partition()?;
    Some(Defect::DefaultPartition(partition.name.clone()))
}

/// Finds the foreign keys that reference the inbox or one of its partitions. It leaves out those
/// that [`partition_constraints`] reports, because they can also make inserts fail.
fn incoming_foreign_keys(table: &Parent) -> Option<Defect> {
    let of_partitions = table
        .attached()
        .filter(|partition| !table.is_guarded() || partition.is_adopted())
        .flat_map(Relation::incoming_foreign_keys);
    let keys = table.incoming_foreign_keys.iter().chain(of_partitions);
    non_empty(keys.cloned()).map(Defect::IncomingForeignKeys)
}

/// Lists the defects of the roles and of the database, as opposed to those of the table.
fn access_defects(table: &Parent, stored: &StoredPolicy) -> Vec<Defect> {
    let mut defects = consumer_access::missing(table, stored);
    if table.is_database_closed || table.is_connection_limit_zero {
        defects.push(Defect::ClosedDatabase {
            name: table.database.clone(),
            is_disallowed: table.is_database_closed,
            is_limit_zero: table.is_connection_limit_zero,
        });
    }
    defects.extend(consumer_access::harmful_settings(table, stored));
    defects
}

/// The enabled triggers that match, and that are not inboxd's. `None` if there are none.
fn users_triggers(table: &Parent, matches: impl Fn(&Trigger) -> bool) -> Option<Vec<TableObject>> {
    let mut candidates = Vec::new();
    for partition in &table.partition_relations {
        // A statement trigger on a partition does not fire for statements on the parent.
        for trigger in &partition.triggers {
            if trigger.is_for_each_row() {
                candidates.push((&partition.name, trigger));
            }
        }
    }
    for trigger in &table.triggers {
        candidates.push((&table.name, trigger));
    }

    let triggers = candidates
        .into_iter()
        .filter(|(_, trigger)| {
            trigger.is_enabled && !is_our_trigger(table, trigger) && matches(trigger)
        })
        .map(|(table_name, trigger)| TableObject::new(table_name, &trigger.name));
    non_empty(triggers)
}

/// Whether inboxd has created the trigger, even if somebody has renamed it since.
fn is_our_trigger(table: &Parent, trigger: &Trigger) -> bool {
    trigger.has_our_name()
        || trigger.is_of_watch()
        || table.renamed_triggers().any(|renamed| renamed == trigger)
}

fn can_change_rows(trigger: &Trigger) -> bool {
    trigger.is_before() && trigger.is_for_each_row()
}

/// The attached partitions that match. `None` if there are none.
fn partitions_where(
    table: &Parent,
    matches: impl Fn(&Relation) -> bool,
) -> Option<Vec<QualifiedName>> {
    let partitions = table
        .attached()
        .filter(|partition| matches(partition))
        .map(|partition| partition.name.clone());
    non_empty(partitions)
}

/// Whether the guard refuses new rows for this partition.
fn is_closed(partition: &Relation, guard: Option<&GuardState>) -> bool {
    match (partition.range(), guard) {
        (Some(range), Some(guard)) => range.ends_by(guard.closed_before.start()),
        (None, _) | (_, None) => false,
    }
}

fn non_empty<T>(items: impl IntoIterator<Item = T>) -> Option<Vec<T>> {
    let items: Vec<T> = items.into_iter().collect();
    if items.is_empty() { None } else { Some(items) }
}

#[cfg(test)]
mod tests {
    use super::{Defect::*, *};
    use crate::service::{
        fixtures::*,
        inbox::{Citus, GuardDefect, Index, LostAccess, MissingAccess, ReplicaIdentity},
    };

    fn partitions(numbers: &[u32]) -> Vec<QualifiedName> {
        numbers.iter().copied().map(partition_name).collect()
    }

    fn on_partition(number: u32, object: &str) -> Vec<TableObject> {
        vec![TableObject::new(&partition_name(number), &id(object))]
    }

    fn on_parent(object: &str) -> Vec<TableObject> {
        vec![TableObject::new(&name("inbox"), &id(object))]
    }

    fn no_key_in(tables: Vec<QualifiedName>) -> Defect {
        let columns = vec![column("message_id", "uuid")];
        MissingKey {
            key: Key { columns },
            tables,
            invalid_key: None,
        }
    }

    fn add_unique(facts: &mut Facts, number: u32, columns: &[&str]) {
        let index = unique(&partition_name(number), columns);
        facts.partition(number).unique_indexes.push(index);
    }

    fn key_index(facts: &mut Facts, number: u32) -> &mut Index {
        &mut facts.partition(number).unique_indexes[0]
    }

    #[test]
    fn a_healthy_inbox_has_no_defect() {
        assert_eq!(Facts::guarded().defects(), []);
        assert_eq!(Facts::by_message_id().defects(), []);
    }

    #[test]
    fn a_table_that_is_not_partitioned_and_keyed_as_an_inbox_is_unfit() {
        let newer = r#"Managed by inboxd: {"version": 1000}"#;
        cases! {
            given facts = Facts::guarded();
            check check_layout(&facts.table, None).err();

            unchanged() => None;
            facts.function("guard").comment = Some(newer.into()) => Some(NewerVersion);
            facts.change_guard(|state| state.revision = 0)
                => Some(OldVersion { guard: Some(name("days.inbox_guard")), policy: None });
            facts.table.range_column = None => Some(OtherPartitionKey(PartitionBy::InboxDay));
            facts.table.range_column = Some(id("consumer"))
                => Some(RenamedDayColumn(id("consumer")));
            { facts.table.range_column = Some(id("consumer")); facts.table.objects = None }
                => Some(OtherPartitionKey(PartitionBy::InboxDay));
            facts.column("message_id").name = id("gone") => Some(UnknownKey);
            facts.table.citus = Citus::Distributed => Some(TakenOverByCitus(Vec::new()));
        }
    }

    #[test]
    fn a_table_must_be_partitioned_in_the_way_that_is_wanted() {
        let table = Facts::guarded().table;
        assert!(check_layout(&table, Some(PartitionBy::InboxDay)).is_ok());
        assert_eq!(
            check_layout(&table, Some(PartitionBy::MessageId)),
            Err(OtherPartitionKey(PartitionBy::MessageId))
        );
    }

    #[test]
    fn each_partition_needs_a_plain_unique_index_on_exactly_the_key() {
        cases! {
            given facts = Facts::guarded();
            check facts.defects();

            facts.partition(23).unique_indexes.clear() => [no_key_in(partitions(&[23]))];
            key_index(&mut facts, 23).is_valid = false => [no_key_in(partitions(&[23]))];
            key_index(&mut facts, 23).is_partial = true => [no_key_in(partitions(&[23]))];
            key_index(&mut facts, 23).has_expressions = true => [no_key_in(partitions(&[23]))];
            key_index(&mut facts, 23).columns.push(id("consumer"))
                => [no_key_in(partitions(&[23]))];
            key_index(&mut facts, 19).columns = vec![id("consumer")]
                => [no_key_in(partitions(&[19]))];
            key_index(&mut facts, 23).is_deferrable_or_exclusion = true
                => [
                    no_key_in(partitions(&[23])),
                    OtherUniqueIndexes(on_partition(23, "message_id")),
                ];
            facts.adopt().unique_indexes.clear() => [no_key_in(partitions(&[18]))];
            {
                facts.partition(18).is_partitioned = true;
                facts.partition(18).unique_indexes.clear();
            } => [no_key_in(partitions(&[18]))];
            { facts.adopt().is_partitioned = true; facts.partition(18).unique_indexes.clear() }
                => [];
            {
                facts.partition(18).is_detach_pending = true;
                facts.partition(18).unique_indexes.clear();
            } => [];
        }
    }

    #[test]
    fn a_further_unique_index_matters_only_if_it_is_new_and_its_partition_is_open() {
        cases! {
            given facts = Facts::guarded();
            check facts.defects();

            add_unique(&mut facts, 22, &["consumer"])
                => [OtherUniqueIndexes(on_partition(22, "consumer"))];
            add_unique(&mut facts, 21, &["consumer"]) => [];
            add_unique(&mut facts, 22, &["consumer", "message_id"]) => [];
            {
                add_unique(&mut facts, 22, &["consumer"]);
                facts.change_policy(|stored| stored.other_keys = 1);
            } => [];
        }
    }

    #[test]
    fn a_users_trigger_is_a_defect_if_it_can_change_a_message_or_sees_a_move() {
        let before = || [BeforeTriggers(on_parent("audit"))];
        let after = || [AfterTriggers(on_parent("audit"))];
        cases! {
            given facts = Facts::guarded();
            check facts.defects();

            facts.table.triggers.push(trigger("before insert row")) => before();
            facts.table.triggers.push(trigger("before update row")) => before();
            facts.table.triggers.push(trigger("before delete row")) => before();
            facts.table.triggers.push(trigger("before update of consumer row")) => [];
            facts.table.triggers.push(trigger("before insert row, disabled")) => [];
            facts.table.triggers.push(trigger("after insert row")) => after();
            facts.table.triggers.push(trigger("after delete row")) => after();
            facts.table.triggers.push(trigger("after update row")) => [];
            facts.table.triggers.push(trigger("before update statement")) => after();
            facts.table.triggers.push(trigger("after update statement")) => after();
            facts.table.triggers.push(trigger("before insert statement")) => [];
            facts.table.triggers.push(trigger("after delete statement")) => [];
            facts.partition(22).triggers.push(trigger("before insert row"))
                => [BeforeTriggers(on_partition(22, "audit"))];
            facts.partition(22).triggers.push(trigger("after update statement")) => [];
        }
    }

    #[test]
    fn a_partition_that_differs_from_a_new_one_is_reported() {
        cases! {
            given facts = Facts::guarded();
            check facts.defects();

            facts.partition(20).triggers.clear() => [MissingChangeTrigger(partitions(&[20]))];
            facts.partition(20).comment = Some("mine".into())
                => [UnmarkedPartitions(partitions(&[20]))];
            { facts.partition(20).comment = None; facts.partition(20).triggers.clear() } => [];
            facts.partition(20).is_unlogged = true => [UnloggedPartitions(partitions(&[20]))];
            facts.adopt().is_unlogged = true => [];
            facts.partition(20).rules.push(id("skip")) => [Rules(on_partition(20, "skip"))];
            facts.partition(22).constraints = on_partition(22, "check")
                => [PartitionConstraints(on_partition(22, "check"))];
            facts.partition(21).constraints = on_partition(21, "check") => [];
            // A foreign key that refers to a partition belongs to another table.
            facts.partition(21).constraints = on_parent("fkey")
                => [PartitionConstraints(on_parent("fkey"))];
            facts.adopt().constraints = on_parent("fkey")
                => [IncomingForeignKeys(on_parent("fkey"))];
            facts.partition(24).bound = Some("DEFAULT".into())
                => [DefaultPartition(partition_name(24))];
        }
    }

    #[test]
    fn a_change_of_the_parent_or_its_database_is_reported() {
        let all_partitions = partitions(&[18, 19, 20, 21, 22, 23, 24]);
        cases! {
            given facts = Facts::guarded();
            check facts.defects();

            facts.table.rules.push(id("skip")) => [Rules(on_parent("skip"))];
            facts.table.incoming_foreign_keys = on_parent("fkey")
                => [IncomingForeignKeys(on_parent("fkey"))];
            facts.table.exhausted_sequences.push(name("ids"))
                => [ExhaustedSequences(vec![name("ids")])];
            facts.table.is_database_closed = true
                => [ClosedDatabase { name: id("shop"), is_disallowed: true, is_limit_zero: false }];
            facts.table.policy_comment = Some("Managed by inboxd: {".into()) => [UnreadablePolicy];
            facts.trigger("inboxd_delete").is_enabled = false => [MissingCtidCheck];
            facts.function("check_ctid").checksum.clear() => [MissingCtidCheck];
            facts.function("note_change").attributes = "volatile".into()
                => [MissingChangeTrigger(Vec::new())];
            facts.trigger("inboxd_guard").name = id("mine") => [Guard(GuardDefect::Triggers)];

            facts.table.has_row_security = true => [UnprotectedPartitions(all_partitions.clone())];
            facts.descendant(20).has_row_security = true => [];
            facts.table.forces_row_security = true => [];
            { facts.table.has_row_security = true; facts.table.forces_row_security = true }
                => [UnprotectedPartitions(all_partitions.clone()), ForcedRowSecurity];

            facts.descendant(20).replica_identity = ReplicaIdentity::Nothing => [];
            {
                facts.descendant(20).replica_identity = ReplicaIdentity::Nothing;
                facts.publish().is_via_root = false;
            } => [WrongIdentity(partitions(&[20]))];
        }
    }

    #[test]
    fn another_owner_is_reported_in_place_of_the_privileges_that_went_with_it() {
        let owned_by_another = |relations, functions| OtherOwner {
            owner: id("owner"),
            relations,
            functions,
        };
        let lacks = |role, access| {
            NoAccess(LostAccess {
                role: id(role),
                missing: vec![access],
                last_member_of: None,
            })
        };
        cases! {
            given facts = Facts::guarded().with(|facts| facts.role("consumers").may_insert = false);
            check facts.defects();

            unchanged() => [lacks("consumers", MissingAccess::Insert)];
            facts.partition(20).owner = id("admin")
                => [owned_by_another(partitions(&[20]), Vec::new())];
            facts.function("guard").owner = id("admin")
                => [owned_by_another(Vec::new(), vec![ours("guard")])];
            {
                facts.role("consumers").may_insert = true;
                facts.sequence().owner = id("admin");
                facts.table.owner_lacks_rights = true;
            } => [
                owned_by_another(vec![ours("latest")], Vec::new()),
                lacks("owner", MissingAccess::OwnersPrivileges),
            ];
        }
    }

    #[test]
    fn a_uuid_inbox_moves_no_rows_and_closes_no_partitions() {
        cases! {
            given facts = Facts::by_message_id();
            check facts.defects();

            facts.table.triggers.push(trigger("before insert row"))
                => [BeforeTriggers(on_parent("audit"))];
            facts.table.triggers.push(trigger("before update row")) => [];
            facts.table.triggers.push(trigger("after insert row")) => [];
            facts.partition(19).constraints = on_parent("fkey")
                => [IncomingForeignKeys(on_parent("fkey"))];
            facts.partition(19).constraints = on_partition(19, "check")
                => [PartitionConstraints(on_partition(19, "check"))];
            facts.partition(19).unique_indexes.clear() => [no_key_in(vec![name("inbox")])];
            {
                facts.table.descendants.clear();
                facts.table.has_row_security = true;
                facts.table.forces_row_security = true;
            } => [];

            facts.table.objects = None => [
                MissingChangeTrigger(partitions(&[18, 19, 20, 21, 22, 23, 24])),
                MissingCtidCheck,
            ];
            { facts.table.objects = None; facts.table.citus = Citus::Installed } => [];
        }
    }
}
