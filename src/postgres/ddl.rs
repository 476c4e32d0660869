//! The statements that create, attach, detach and drop partitions, and that change our comments.
//!
//! None of them queues for an exclusive lock on the inbox, as `create table … partition of` and
//! `drop table` of an attached partition would: every insert would queue behind them.

use std::time::Duration;

use super::{
    Part, Role, Script, Sql, ToSql,
    lock::PAUSE_LOCK,
    messages, privileges,
    script::{LOCK_TIMEOUT, SHORT_LOCK_TIMEOUT},
    sql, sql_file, store,
};
use crate::{
    inbox::{
        Bound, Identifier, Inbox, MARKER, PartitionBy, PartitionMarker, QualifiedName,
        ReplicaIdentity, StoredPolicy, Table, first_uuid, marker,
    },
    plan::{Action, Target},
};

/// The script of an action. `None` if it is the work of the module `guard`.
pub(crate) fn script(action: &Action, inbox: &Inbox) -> Option<Script> {
    let table = &inbox.table;
    let statements = match action {
        Action::StorePolicy => store_policy(table, &inbox.stored),
        Action::SetPrivileges => privileges::restrict(
            table,
            table
                .wrong_privileges()
                .iter()
                .map(|relation| &relation.name)
                .collect(),
            table.guard.iter().map(|guard| &guard.function).collect(),
        ),
        Action::Create(target) => [create(target, inbox), attach(target, inbox)].concat(),
        Action::Attach(target) => {
            [lock_if_unused(&target.partition), attach(target, inbox)].concat()
        }
        Action::Detach(target) => return Some(as_owner(table, detach(target, inbox))),
        Action::Finalize(Target { partition, .. }) => {
            let finalize = sql!(
                "alter table {inbox} detach partition {partition} finalize",
                inbox = table.name,
                partition
            );
            [lock_if_unused(partition), vec![finalize]].concat()
        }
        Action::Drop(Target { partition, .. }) => [
            vec![check_removal(partition, inbox, false)],
            drop_table(partition),
        ]
        .concat(),
        Action::Keep(Target { partition, .. }) => {
            vec![check_removal(partition, inbox, false), unmark(partition)]
        }
        Action::UpdateGuard | Action::Reopen { .. } | Action::Filter { .. } => return None,
    };
    Some(as_owner(table, vec![Part::Transaction(statements)]))
}

/// The script for a person. `None` if only a run can do it, because the guard changes with it.
pub(crate) fn script_by_hand(action: &Action, inbox: &Inbox) -> Option<Script> {
    script(action, inbox).filter(|_| action.reopens(inbox).is_none())
}

fn as_owner(table: &Table, parts: Vec<Part>) -> Script {
    Script {
        lock_timeout: lock_timeout(table),
        ..Script::new(Role::owner(&table.owner), parts)
    }
}

/// Other sessions queue behind the locks on related tables, on a default partition, and on an
/// inbox with a plain detach. The waits for these add up.
fn lock_timeout(table: &Table) -> Duration {
    let locks = table.related_tables.len()
        + usize::from(table.default_partition().is_some() || needs_plain_detach(table));
    match u32::try_from(locks) {
        Ok(0) | Err(_) => LOCK_TIMEOUT,
        Ok(locks) => (SHORT_LOCK_TIMEOUT / locks).max(Duration::from_millis(1)),
    }
}

/// Creates the default table, without partitions.
pub(crate) fn create_inbox(inbox: &QualifiedName, partition_by: PartitionBy) -> Vec<Sql> {
    let mut statements = vec![sql!(
        sql_file!("templates/inbox"),
        inbox,
        column = partition_by.column()
    )];
    if partition_by == PartitionBy::MessageId {
        statements.push(sql!(
            "alter table {inbox} add primary key (message_id)",
            inbox
        ));
    }
    statements
}

/// A table like the inbox, with the key and the row that make it deduplicate.
fn create(Target { partition, range }: &Target, inbox: &Inbox) -> Vec<Sql> {
    let table = &inbox.table;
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
  like {inbox} including defaults including constraints including generated including storage
    including compression,
  primary key (message_id)
) with (autovacuum_vacuum_insert_threshold = -1, vacuum_truncate = false)",
            partition,
            inbox = table.name,
        ),
        sql!(
            "insert into {partition} (message_id, topic, processed_at) values ({id}, 'inboxd', {from})",
            partition,
            id = messages::own_id(inbox.partition_by, *range),
            from = range.from,
        ),
        sql!("comment on table {partition} is {MARKER}", partition, MARKER),
    ]);
    statements.extend(match table.replica_identity {
        ReplicaIdentity::Key => None,
        ReplicaIdentity::Full => Some(sql!(
            "alter table {partition} replica identity full",
            partition
        )),
        ReplicaIdentity::Nothing => Some(sql!(
            "alter table {partition} replica identity nothing",
            partition
        )),
    });
    statements.extend(privileges::restrict(table, vec![partition], Vec::new()));
    statements
}

/// A check constraint that matches the bounds spares the attach a scan under its locks.
fn attach(Target { partition, range }: &Target, inbox: &Inbox) -> Vec<Sql> {
    let column = inbox.partition_by.column();
    let [from, to] = [range.from, range.to].map(|bound| literal(bound, inbox.partition_by));
    let mut within = vec![sql!("{column} is not null", column)];
    within.extend(
        range
            .from
            .instant()
            .map(|_| sql!("{column} >= {from}", column, from)),
    );
    within.extend(
        range
            .to
            .instant()
            .map(|_| sql!("{column} < {to}", column, to)),
    );
    let default = inbox.table.default_partition();
    let mut statements =
        Vec::from_iter(default.map(|default| yield_to_dump(&default.name, inbox.name())));
    statements.extend([
        sql!(
            "alter table {partition} add constraint inboxd_bounds check ({within})",
            partition,
            within = Sql::join(within, " and ")
        ),
        sql!(
            "alter table {inbox} attach partition {partition} for values from ({from}) to ({to})",
            inbox = inbox.name(),
            partition,
            from,
            to
        ),
        sql!(
            "alter table {partition} drop constraint inboxd_bounds",
            partition
        ),
    ]);
    statements
}

fn literal(bound: Bound, partition_by: PartitionBy) -> Sql {
    match (bound, partition_by) {
        (Bound::Min, _) => sql!("minvalue"),
        (Bound::Max, _) => sql!("maxvalue"),
        (Bound::At(instant), PartitionBy::ProcessedAt) => instant.to_sql(),
        (Bound::At(instant), PartitionBy::MessageId) => first_uuid(instant).to_sql(),
    }
}

fn detach(Target { partition, .. }: &Target, inbox: &Inbox) -> Vec<Part> {
    let checks = Part::Transaction(vec![
        yield_to_dump(partition, inbox.name()),
        check_removal(partition, inbox, true),
        store::partitions::begin_removal(inbox, partition),
    ]);
    let detach = sql!(
        "alter table {inbox} detach partition {partition}",
        inbox = inbox.name(),
        partition
    );
    if needs_plain_detach(&inbox.table) {
        vec![checks, Part::Transaction(vec![detach])]
    } else {
        vec![
            checks,
            Part::Standalone(sql!("{detach} concurrently", detach)),
        ]
    }
}

/// Citus refuses a concurrent detach. And that statement evaluates the partition's checks, but
/// cannot be confined to the owner's rights.
fn needs_plain_detach(table: &Table) -> bool {
    table.is_distributed
        || table
            .partitions
            .iter()
            .any(|day| day.has_check_with_foreign_code)
}

fn check_removal(partition: &QualifiedName, inbox: &Inbox, is_attached: bool) -> Sql {
    sql!(
        sql_file!("templates/check_removal"),
        partition,
        partition_name = partition.quoted(),
        inbox_name = inbox.name().quoted(),
        policy = marker::encode(&inbox.stored),
        pause_lock = PAUSE_LOCK,
        is_attached,
    )
}

/// Drops a table, or fails at once if a dump or any other session uses it.
pub(super) fn drop_table(table: &QualifiedName) -> Vec<Sql> {
    [
        lock_if_unused(table),
        vec![sql!("drop table {table}", table)],
    ]
    .concat()
}

/// Takes an exclusive lock without queueing for it. The first lock makes autovacuum give way.
fn lock_if_unused(table: &QualifiedName) -> Vec<Sql> {
    vec![
        sql!("lock table {table} in share update exclusive mode", table),
        sql!("lock table {table} in access exclusive mode nowait", table),
    ]
}

pub(crate) fn yield_to_dump(table: &QualifiedName, inbox: &QualifiedName) -> Sql {
    sql!(
        sql_file!("templates/yield_to_dump"),
        table = table.quoted(),
        inbox = inbox.quoted()
    )
}

pub(crate) fn unmark(partition: &QualifiedName) -> Sql {
    sql!("comment on table {partition} is null", partition)
}

/// Stores the policy with the table, and lets its new consumer roles insert.
pub(crate) fn store_policy(table: &Table, stored: &StoredPolicy) -> Vec<Sql> {
    let comment = stored.to_comment(table.policy_comment.as_deref());
    let granted = table
        .stored_policy()
        .map(|old| old.policy.consumer_roles)
        .unwrap_or_default();
    let new_roles = stored
        .policy
        .consumer_roles
        .iter()
        .filter(|role| !granted.contains(role));
    let grants = new_roles.map(|role| privileges::grant_to_consumer(&table.name, role));
    [replace_policy_comment(table, &comment)]
        .into_iter()
        .chain(grants)
        .collect()
}

pub(crate) fn remove_policy(table: &Table) -> Sql {
    replace_policy_comment(
        table,
        &marker::users_lines(table.policy_comment.as_deref()).join("\n"),
    )
}

fn replace_policy_comment(table: &Table, new: &str) -> Sql {
    replace_comment(
        &table.name,
        table.range_column.as_ref(),
        table.policy_comment.as_deref(),
        new,
    )
}

pub(crate) fn replace_marker(
    partition: &QualifiedName,
    old: &PartitionMarker,
    new: &PartitionMarker,
) -> Sql {
    replace_comment(partition, None, Some(&old.to_comment()), &new.to_comment())
}

fn replace_comment(
    table: &QualifiedName,
    column: Option<&Identifier>,
    old: Option<&str>,
    new: &str,
) -> Sql {
    let object = match column {
        Some(column) => sql!("column {table}.{column}", table, column),
        None => sql!("table {table}", table),
    };
    let (table_name, column) = (table.quoted(), column.map(|column| &column.0));
    sql!(
        sql_file!("templates/replace_comment"),
        table,
        table_name,
        column,
        object,
        old,
        new
    )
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
