//! The statements that create, attach, detach and drop partitions.
//!
//! Inserts queue behind an exclusive lock on the inbox, such as that of `create table … partition
//! of`. Only a plain detach and [`lock_briefly`] wait for one, for up to 80 ms.

use std::time::Duration;

use super::{
    alter, change_trigger, comments, ctid_check, grants, keep_while,
    lock_limits::{self, SHORT_LOCK_TIMEOUT},
};
use crate::{
    inbox::{
        Bound, Day, DetachedBy, PartitionBy, PartitionMarker, QualifiedName, Range, Stage,
        first_uuid, marker,
    },
    inspect::{Inbox, Parent, Relation, ReplicaIdentity},
    plan::{Action, Target},
    postgres::{
        Part, Role, Script, Sql, ToSql,
        advisory_locks::PAUSE_LOCK,
        citus, key_sql,
        script::{LOCK_TIMEOUT, SCAN_TIMEOUT},
        sql, sql_file, store,
    },
};

/// The script of an action. `None` if only a run can take it.
pub(crate) fn script(action: &Action, inbox: &Inbox) -> Option<Script> {
    let table = &inbox.parent;
    let statements = match action {
        Action::StorePolicy => comments::store_policy(inbox),
        Action::SetPrivileges => grants::correct(table),
        Action::RepairChangeTrigger => {
            return Some(script_of(table, change_trigger::repair(inbox)));
        }
        Action::RepairCtidCheck => ctid_check::repair(inbox),
        Action::Adjust { table: name } => alter::adjust(name, table),
        Action::Create(target) => [create(target, inbox), attach(target, inbox)].concat(),
        Action::Attach(target) => [
            lock_limits::lock_if_unused(&target.partition),
            attach(target, inbox),
        ]
        .concat(),
        Action::Detach(target) => return Some(script_of(table, detach(target, inbox))),
        Action::Finalize(Target { partition, .. }) => finalize(partition, inbox),
        Action::Drop(Target { partition, .. }) => [
            check_removal(partition, inbox, Stage::Detached(DetachedBy::Run)),
            lock_limits::drop_table(partition),
            vec![store::partitions::delete(inbox, partition)],
        ]
        .concat(),
        Action::Keep(Target { partition, .. }) => [
            check_removal(partition, inbox, Stage::Detached(DetachedBy::Run)),
            lock_limits::lock_if_unused(partition),
            vec![
                change_trigger::drop_from(partition),
                comments::unmark(partition),
            ],
        ]
        .concat(),
        Action::RepairGuard
        | Action::RestoreKey(_)
        | Action::Open(_)
        | Action::Reset { .. }
        | Action::Filter { .. } => return None,
    };
    Some(script_of(table, vec![Part::Transaction(statements)]))
}

/// The timeout is long, because `keep_while` and the attach of a detached day read all its rows.
fn script_of(table: &Parent, parts: Vec<Part>) -> Script {
    Script {
        lock_timeout: lock_timeout(table),
        statement_timeout: SCAN_TIMEOUT,
        ..Script::new(Role::owner(&table.owner), parts)
    }
}

/// Other sessions queue behind the locks on related tables, on a default partition, and on an
/// inbox with a plain detach. The waits for these add up.
fn lock_timeout(table: &Parent) -> Duration {
    let locks = table.related_tables.len()
        + usize::from(table.default_partition().is_some() || needs_plain_detach(table));
    match u32::try_from(locks) {
        Ok(0) | Err(_) => LOCK_TIMEOUT,
        Ok(locks) => (SHORT_LOCK_TIMEOUT / locks).max(Duration::from_millis(1)),
    }
}

pub(crate) fn day_column(inbox: &Inbox) -> Sql {
    sql!(
        "inbox_day    date not null default {function}()",
        function = inbox.object_names().day_function()
    )
}

/// The first day of a new inbox.
pub(crate) fn create_day(inbox: &Inbox, day: Day) -> Vec<Sql> {
    let target = Target {
        partition: inbox.object_names().partition(day),
        range: day.into(),
    };
    [
        create(&target, inbox),
        vec![attach_partition(&target, inbox)],
    ]
    .concat()
}

/// A table like the inbox, with its unique keys. The attach adds the other indexes.
fn create(Target { partition, range }: &Target, inbox: &Inbox) -> Vec<Sql> {
    let mut replaced = inbox.partitions.iter().filter(|day| day.range == *range);
    let marker = PartitionMarker {
        is_damaged: replaced.any(|day| day.stage == Stage::Gone),
        ..PartitionMarker::default()
    };
    let table = &inbox.parent;
    let tablespace = table
        .tablespace
        .iter()
        .map(|name| sql!("set local default_tablespace = {name}", name));
    let mut statements = Vec::from_iter(tablespace);
    statements.extend([
        // The table is dropped whole. A vacuum after inserts gains nothing, and one that truncates
        // the file makes inserts wait.
        sql!(
            "create table {partition} (
  like {inbox} including constraints including generated including storage including compression
) with (autovacuum_vacuum_insert_threshold = -1, vacuum_truncate = false)",
            partition,
            inbox = table.name,
        ),
        sql!(
            "comment on table {partition} is {marker}",
            partition,
            marker = marker.to_comment()
        ),
    ]);
    statements.extend(change_trigger::create_on_day(inbox, partition));
    // If the parent has the key, the attach adds it.
    let inherited = inbox.key.find_index(&table.unique_indexes);
    statements.extend(inherited.is_none().then(|| {
        let add_key = key_sql::constraint(&inbox.key);
        sql!("alter table {partition} {add_key}", partition, add_key)
    }));
    if let Some(newest) = table.partitions.iter().max_by_key(|day| day.range()) {
        statements.extend(copy_other_keys(partition, newest, inbox));
        statements.extend(alter::copy_storage_parameters(partition, newest));
    }
    let has_primary_key = table.unique_indexes.iter().any(|index| index.is_primary)
        || inherited.is_none() && !inbox.key.is_nullable();
    let identity = table.identity_of_day(has_primary_key);
    if identity != ReplicaIdentity::Default {
        statements.push(alter::replica_identity(partition, identity));
    }
    statements.extend(
        table
            .has_row_security
            .then(|| alter::row_security(partition, true)),
    );
    statements.extend(grants::restrict(table, vec![partition]));
    statements
}

/// Gives a new day the further unique keys of an adopted table, except those of the parent.
fn copy_other_keys(partition: &QualifiedName, newest: &Relation, inbox: &Inbox) -> Option<Sql> {
    let adopted = inbox
        .key
        .other_indexes(newest)
        .take(inbox.stored.other_keys);
    let own = adopted.filter(|index| index.origin.table != *inbox.name());
    let indexes = Vec::from_iter(own.map(|index| index.name.quoted()));
    let template = sql_file!("partitions/copy_unique_indexes");
    (!indexes.is_empty()).then(|| sql!(template, indexes, partition = partition.quoted()))
}

/// A check constraint that matches the bounds spares the attach a scan under its locks.
fn attach(target @ Target { partition, range }: &Target, inbox: &Inbox) -> Vec<Sql> {
    let default = inbox.parent.default_partition();
    let mut statements = Vec::from_iter(
        default.map(|default| lock_limits::yield_to_dump(&default.name, inbox.name())),
    );
    statements.extend([
        sql!(
            "alter table {partition} add constraint inboxd_bounds check ({within})",
            partition,
            within = within(*range, inbox)
        ),
        attach_partition(target, inbox),
        sql!(
            "alter table {partition} drop constraint inboxd_bounds",
            partition
        ),
    ]);
    statements
}

/// The condition for the rows of a range.
pub(crate) fn within(range: Range, inbox: &Inbox) -> Sql {
    let column = &inbox.parent.range_column;
    let [from, to] = [range.from, range.to].map(|bound| literal(bound, inbox.partition_by));
    let mut within = vec![sql!("{column} is not null", column)];
    if let Bound::At(_) = range.from {
        within.push(sql!("{column} >= {from}", column, from));
    }
    if let Bound::At(_) = range.to {
        within.push(sql!("{column} < {to}", column, to));
    }
    Sql::join(within, " and ")
}

pub(crate) fn attach_partition(Target { partition, range }: &Target, inbox: &Inbox) -> Sql {
    sql!(
        "alter table {inbox} attach partition {partition}\n  for values from ({from}) to ({to})",
        inbox = inbox.name(),
        partition,
        from = literal(range.from, inbox.partition_by),
        to = literal(range.to, inbox.partition_by)
    )
}

fn literal(bound: Bound, partition_by: PartitionBy) -> Sql {
    match (bound, partition_by) {
        (Bound::Min, _) => sql!("minvalue"),
        (Bound::Max, _) => sql!("maxvalue"),
        (Bound::At(instant), PartitionBy::InboxDay) => Day::containing(instant).to_sql(),
        (Bound::At(instant), PartitionBy::MessageId) => first_uuid(instant).to_sql(),
    }
}

fn detach(Target { partition, .. }: &Target, inbox: &Inbox) -> Vec<Part> {
    let mut checks = vec![lock_limits::yield_to_dump(partition, inbox.name())];
    checks.extend(check_removal(partition, inbox, Stage::Attached));
    checks.push(store::partitions::begin_removal(inbox, partition));
    let checks = Part::Transaction(checks);
    let detach = sql!(
        "alter table {inbox} detach partition {partition}",
        inbox = inbox.name(),
        partition
    );
    if needs_plain_detach(&inbox.parent) {
        vec![checks, Part::Transaction(vec![detach])]
    } else {
        vec![
            checks,
            Part::Standalone(sql!("{detach} concurrently", detach)),
        ]
    }
}

/// `finalize` locks the partition, and then waits for all older snapshots. A transaction that still
/// sees the partition would queue behind that lock, so the wait is short while there can be one.
fn finalize(partition: &QualifiedName, inbox: &Inbox) -> Vec<Sql> {
    let limit_wait = sql!(
        "select set_config('statement_timeout', {timeout}::text, true)
from pg_inherits, pg_stat_activity
where inhrelid = {partition}::regclass and datname = current_database()
  and pid <> pg_backend_pid() and backend_xmin is not null
  and (age(backend_xmin) >= age(pg_inherits.xmin) or {visits_all})",
        timeout = SHORT_LOCK_TIMEOUT,
        partition = partition.quoted(),
        // Without a filter, the trial inserts of any snapshot visit every day.
        visits_all = inbox
            .guard
            .as_ref()
            .is_some_and(|guard| guard.filter.is_none()),
    );
    let finalize = sql!(
        "alter table {inbox} detach partition {partition} finalize",
        inbox = inbox.name(),
        partition
    );
    [
        lock_limits::lock_if_unused(partition),
        vec![limit_wait, finalize],
    ]
    .concat()
}

/// Citus refuses a concurrent detach. And that statement evaluates the partition's checks, but
/// cannot be confined to the owner's rights.
fn needs_plain_detach(table: &Parent) -> bool {
    citus::refuses_concurrent_detach(table)
        || table
            .partitions
            .iter()
            .any(|day| day.has_check_with_foreign_code)
}

fn check_removal(partition: &QualifiedName, inbox: &Inbox, expected: Stage) -> Vec<Sql> {
    let check = sql!(
        sql_file!("partitions/check_removal"),
        partition,
        partition_name = partition.quoted(),
        inbox_name = inbox.name().quoted(),
        policy = marker::encode(&inbox.stored),
        pause_lock = PAUSE_LOCK,
        is_attached = expected == Stage::Attached,
    );
    [keep_while::check(inbox, partition), vec![check]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inbox::Policy;

    #[test]
    fn the_life_of_a_day_reads_as_reviewed() {
        let inbox = Inbox::example(
            "json.inbox",
            Policy::default(),
            ["2026-12-21".parse().unwrap()],
        );
        let actions = [
            Action::Create,
            Action::Detach,
            Action::Finalize,
            Action::Drop,
        ];
        let scripts = actions.map(|action| {
            script(&action((&inbox.partitions[0]).into()), &inbox)
                .unwrap()
                .to_string()
        });
        insta::assert_snapshot!("life_of_a_day", scripts.join("\n"));
    }
}
