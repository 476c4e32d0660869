//! The SQL that health reports suggest to an operator as a fix. inboxd never executes it.
//!
//! A statement changes only what is wrong, because the operator has chosen everything else.

use std::collections::BTreeSet;

use super::{Sql, key_sql, sql};
use crate::service::inbox::{
    Column, Identifier, Inbox, Index, Inheritance, Key, LaggingSequence, LoginObstacle, LostAccess,
    MissingAccess, Partition, QualifiedName, SessionSetting, Stage, marker,
};

pub(crate) fn rename_day_column(inbox: &QualifiedName, name: &Identifier) -> Sql {
    sql!(
        "alter table {inbox} rename {name} to inbox_day",
        inbox,
        name
    )
}

pub(crate) fn set_logged(partition: &QualifiedName) -> Sql {
    sql!("alter table {partition} set logged", partition)
}

/// Finds the rows of a partition that match the condition `keep_while`.
pub(crate) fn select_kept_rows(partition: &QualifiedName, condition: &str) -> Sql {
    sql!(
        "select * from {partition} where {condition}",
        partition,
        condition = Sql::from_catalog(condition)
    )
}

/// Moves a sequence past the stored ids, and does nothing if it is past them by then. It keeps the
/// series of values, which may alternate with that of another server.
pub(crate) fn advance_sequence(table: &QualifiedName, sequence: &LaggingSequence) -> Sql {
    let (column, step) = (&sequence.column, sequence.step);
    let [furthest, is_within, reaches] = match step {
        0.. => ["max", "<=", ">="],
        ..0 => ["min", ">=", "<="],
    }
    .map(Sql::fixed);

    let id = sql!("{furthest}({column})", furthest, column);
    let value = match step {
        1 | -1 => id.clone(),
        _ => sql!(
            "(ceil(({id} - {first}) / {step}.0) * {step} + {first})",
            id,
            first = sequence.remainder,
            step
        ),
    };
    let filter = match sequence.bound {
        Some(bound) => sql!(
            " where {column} {is_within} {bound}",
            column,
            is_within,
            bound
        ),
        None => Sql::default(),
    };
    sql!(
        "select setval({name}, {value}::bigint) from {table}{filter} \
         having {id} {reaches} (select last_value + {step} * is_called::int from {sequence})",
        name = sequence.name.quoted(),
        sequence = sequence.name,
        value,
        table,
        filter,
        id,
        reaches,
        step,
    )
}

pub(crate) fn stop_using_sequence(table: &QualifiedName, sequence: &LaggingSequence) -> Sql {
    let source = Sql::fixed(if sequence.is_identity {
        "identity"
    } else {
        "default"
    });
    sql!(
        "alter table {table} alter {column} drop {source}",
        table,
        column = sequence.column,
        source
    )
}

pub(crate) fn open_database(name: &Identifier, is_disallowed: bool, is_limit_zero: bool) -> Sql {
    let allow = sql!("alter database {name} allow_connections true", name);
    let lift_limit = sql!("alter database {name} connection limit -1", name);
    let statements = [
        is_disallowed.then_some(allow),
        is_limit_zero.then_some(lift_limit),
    ];
    Sql::join(statements.into_iter().flatten(), "; ")
}

/// Discards the guard's state, so that a run installs a new guard. The policy only needs another
/// version number, because its fields have kept their meaning.
pub(crate) fn replace_old_state(
    inbox: &QualifiedName,
    guard: Option<&QualifiedName>,
    policy: Option<&(Identifier, String)>,
) -> Sql {
    let mut statements = Vec::new();
    if let Some(guard) = guard {
        statements.push(sql!("comment on function {guard}() is null", guard));
    }
    if let Some((column, comment)) = policy {
        statements.push(sql!(
            "comment on column {inbox}.{column} is {comment}",
            inbox,
            column,
            comment = marker::with_oldest_version(comment),
        ));
    }
    Sql::join(statements, "; ")
}

pub(crate) fn grant_create(schema: &str, role: &Identifier) -> Sql {
    let schema = Identifier(schema.into());
    sql!("grant create on schema {schema} to {role}", schema, role)
}

/// Adds the columns that the inbox gained while a partition was detached, so it can be reattached.
pub(crate) fn add_missing_columns(inbox: &Inbox, partition: &Partition) -> Vec<Sql> {
    // If the partition has a column that the inbox lacks, it may be a rename, so suggest nothing.
    let is_renamed = partition
        .columns
        .iter()
        .any(|name| inbox.parent.column(name).is_none());
    if is_renamed || !matches!(partition.stage, Stage::Detached(_)) {
        return Vec::new();
    }
    inbox
        .parent
        .columns
        .iter()
        .filter(|column| !column.is_generated && !partition.columns.contains(&column.name))
        .map(|column| add_column(&partition.name, column))
        .collect()
}

fn add_column(table: &QualifiedName, column: &Column) -> Sql {
    let not_null = if column.is_not_null { " not null" } else { "" };
    sql!(
        "alter table {table} add {name} {declared} default {default}{not_null}",
        table,
        name = column.name,
        declared = Sql::from_catalog(&column.declared_type),
        default = column.default.as_deref().map(Sql::from_catalog),
        not_null = Sql::fixed(not_null),
    )
}

pub(crate) fn restore_keys(tables: &[QualifiedName], key: &Key, invalid: Option<&Index>) -> Sql {
    let restore = |table| deduplicate_and_add_key(table, key, invalid);
    Sql::join(tables.iter().map(restore), "; ")
}

/// Moves all but the first row of each key into a new table, and then adds the key. It takes the
/// name and the kind of an `invalid` one, because consumers may use `on conflict on constraint`.
fn deduplicate_and_add_key(table: &QualifiedName, key: &Key, invalid: Option<&Index>) -> Sql {
    let add = match invalid {
        Some(old) => sql!(
            "drop constraint {name}, add constraint {name} {kind} ({columns})",
            name = Identifier(old.name.name.clone()),
            kind = Sql::fixed(if old.is_primary {
                "primary key"
            } else {
                "unique"
            }),
            columns = key.names(),
        ),
        None => key_sql::add_constraint(key),
    };
    sql!(
        "create table {saved} as with extra as (\
         delete from {table} where (tableoid, ctid) in (select tableoid, ctid from (\
         select tableoid, ctid, row_number() over (partition by {columns} order by ctid) as n \
         from {table} where row({columns}) is not null) as copies where n > 1) \
         returning *) table extra; alter table {table} {add}",
        // A longer suffix than `pkey` would cut off the date of a long name.
        saved = table.with_suffix("dups"),
        table,
        columns = key.names(),
        add,
    )
}

/// Returns objects to the inbox's owner. A run cannot: it acts as that owner, who lacks the right.
pub(crate) fn restore_owner(
    owner: &Identifier,
    tables: &[QualifiedName],
    functions: &[QualifiedName],
) -> Vec<Sql> {
    let schemas: BTreeSet<Identifier> = tables
        .iter()
        .chain(functions)
        .map(|name| Identifier(name.schema.clone()))
        .collect();

    let mut statements = vec![sql!(
        "grant usage, create on schema {schemas} to {owner}",
        schemas,
        owner
    )];
    for name in tables {
        statements.push(sql!("alter table {name} owner to {owner}", name, owner));
    }
    for name in functions {
        statements.push(sql!(
            "alter function {name}() owner to {owner}",
            name,
            owner
        ));
    }
    statements
}

/// Returns the statements that give a role the access that it lacks. Empty if no grant can.
pub(crate) fn grant_missing_access(lost: &LostAccess, inbox: &QualifiedName) -> Sql {
    let grant = |access| grant_access(&lost.role, access, inbox);
    Sql::join(lost.missing.iter().filter_map(grant), "; ")
}

fn grant_access(role: &Identifier, access: &MissingAccess, inbox: &QualifiedName) -> Option<Sql> {
    let statement = match access {
        MissingAccess::Existence | MissingAccess::ExemptionFrom(_) => return None,
        MissingAccess::Login(LoginObstacle::NoLogin) => sql!("alter role {role} login", role),
        MissingAccess::Login(LoginObstacle::NoConnections) => {
            sql!("alter role {role} connection limit -1", role)
        }
        MissingAccess::Login(LoginObstacle::ExpiredPassword) => {
            sql!("alter role {role} valid until 'infinity'", role)
        }
        MissingAccess::Membership(group, Inheritance::On) => {
            sql!("grant {group} to {role}", group, role)
        }
        MissingAccess::Membership(group, Inheritance::PerGrant) => {
            sql!("grant {group} to {role} with inherit true", group, role)
        }
        MissingAccess::Membership(group, Inheritance::Off) => sql!(
            "alter role {role} inherit; grant {group} to {role}",
            group,
            role
        ),
        MissingAccess::Connect(database) => sql!(
            "grant connect on database {database} to {role}",
            database,
            role
        ),
        MissingAccess::Usage(schema) => {
            sql!("grant usage on schema {schema} to {role}", schema, role)
        }
        MissingAccess::Sequence(sequence) => {
            sql!("grant usage on {sequence} to {role}", sequence, role)
        }
        MissingAccess::Insert => sql!("grant insert on {inbox} to {role}", inbox, role),
        MissingAccess::Select => sql!("grant select on {inbox} to {role}", inbox, role),
        MissingAccess::OwnersPrivileges => sql!("grant all on {inbox} to {role}", inbox, role),
        MissingAccess::InsertPolicy => sql!(
            "create policy {name} on {inbox} for insert to {role} with check (true)",
            name = Identifier(format!("inbox_for_{}", role.0)),
            inbox,
            role
        ),
    };
    Some(statement)
}

/// Returns the statement after which a copy of an inbox no longer calls that inbox's function.
pub(crate) fn drop_day_default(copy: &QualifiedName) -> Sql {
    sql!("alter table {copy} alter inbox_day drop default", copy)
}

/// Returns the statements that remove a setting from its role or database.
pub(crate) fn reset_setting(setting: &SessionSetting) -> Sql {
    let scope = match (&setting.role, &setting.database) {
        (Some(role), Some(database)) => sql!("role {role} in database {database}", role, database),
        (Some(role), None) => sql!("role {role}", role),
        (None, Some(database)) => sql!("database {database}", database),
        (None, None) => sql!("role all"),
    };
    // The setting may have made the operator's own session read-only too.
    sql!(
        "begin read write; alter {scope} reset {name}; commit",
        scope,
        name = setting.name
    )
}
