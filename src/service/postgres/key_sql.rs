//! SQL expressions that hash an inbox's key, and compare it as its unique index does.

use std::iter::zip;

use super::{Sql, ToSql, sql};
use crate::service::inbox::{Column, Identifier, Key};

/// Returns the key's columns as fields of a row variable, such as `new.message_id`.
pub(crate) fn fields(key: &Key, row: &'static str) -> Vec<Sql> {
    let row = Sql::fixed(row);
    key.columns
        .iter()
        .map(|column| sql!("{row}.{name}", row, name = column.name))
        .collect()
}

/// Returns the expression that hashes a key for the filter. The hash is null if any value is null.
/// Enum columns are left out, because their hashes change after a dump and restore.
///
/// Every name is schema-qualified, because the guard runs this with the caller's `search_path`.
pub(crate) fn hash(key: &Key, values: &[Sql], seed: i64) -> Sql {
    let mut hash = seed.to_sql();
    for (column, value) in zip(&key.columns, values) {
        hash = if column.is_enum {
            unless_null(value, &hash)
        } else {
            hash_column(column, value, &hash)
        };
    }
    hash
}

/// Returns the advisory lock id for a key: its [`hash`], extended by the enum columns.
pub(crate) fn lock_id(key: &Key, values: &[Sql], hash: Sql) -> Sql {
    let mut id = hash;
    for (column, value) in zip(&key.columns, values) {
        if column.is_enum {
            id = hash_row(value, &id);
        }
    }
    id
}

/// Hashes one column, with `seed` as the hash so far.
///
/// PostgreSQL's own hashes XOR the halves of a 64-bit value, and ignore a numeric's sign. Keys such
/// as `partition << 32 | offset` would then share locks, so those types are hashed in parts.
fn hash_column(column: &Column, value: &Sql, seed: &Sql) -> Sql {
    if column.base_type.schema != "pg_catalog" {
        return unless_null(value, &hash_row(value, seed));
    }
    match column.base_type.name.as_str() {
        "uuid" => sql!(
            "pg_catalog.uuid_hash_extended({value}, {seed})",
            value,
            seed
        ),
        "text" | "varchar" => sql!("pg_catalog.hashtextextended({value}, {seed})", value, seed),
        "int2" | "int4" => sql!("pg_catalog.hashint8extended({value}, {seed})", value, seed),
        // Hash the low 32 bits and the high 32 bits separately.
        "int8" => sql!(
            "pg_catalog.hashint8extended({value} operator(pg_catalog.&) 4294967295, \
             pg_catalog.hashint8extended({value} operator(pg_catalog.>>) 32, {seed}))",
            value,
            seed
        ),
        other => unless_null(value, &hash_row(&hashed_fields(other, value), seed)),
    }
}

/// Returns what is hashed in place of a value, so that all of its bits count.
fn hashed_fields(built_in_type: &str, value: &Sql) -> Sql {
    match built_in_type {
        "timestamp" => sql!("pg_catalog.timestamp_send({value})", value),
        "timestamptz" => sql!("pg_catalog.timestamptz_send({value})", value),
        "time" => sql!("pg_catalog.time_send({value})", value),
        "pg_lsn" => sql!("pg_catalog.pg_lsn_send({value})", value),
        "xid8" => sql!("pg_catalog.xid8send({value})", value),
        "numeric" => sql!("{value}, {value} operator(pg_catalog.<) 0", value),
        // Other types are hashed as they are.
        _ => value.clone(),
    }
}

fn hash_row(fields: &Sql, seed: &Sql) -> Sql {
    sql!(
        "pg_catalog.hash_record_extended(row({fields}), {seed})",
        fields,
        seed
    )
}

/// Returns an expression that is `hash`, or null if `value` is null.
fn unless_null(value: &Sql, hash: &Sql) -> Sql {
    sql!("case when {value} is not null then {hash} end", value, hash)
}

/// Returns the SQL condition that the row aliased `stored` has a key with these values.
pub(super) fn matches(key: &Key, values: &[Sql]) -> Sql {
    let conditions = zip(&key.columns, values).map(|(column, value)| equals(column, value));
    Sql::join(conditions, " and ")
}

/// Compares a column of the row `stored` with a value.
///
/// An extension type such as citext has its `=` in its own schema. The casts force an exact match,
/// so that nobody can substitute an overloaded operator there.
fn equals(column: &Column, value: &Sql) -> Sql {
    let name = &column.name;
    let base = &column.base_type;
    if base.schema == "pg_catalog" {
        sql!("stored.{name} = {value}", name, value)
    } else if column.is_enum {
        sql!("stored.{name}::{base} = {value}::{base}", name, value, base)
    } else {
        sql!(
            "stored.{name}::{base} operator({schema}.=) {value}::{base}",
            schema = Identifier(base.schema.clone()),
            name,
            value,
            base,
        )
    }
}

/// Casts the values of a key, given as strings, to the types of its columns.
pub(super) fn literals(key: &Key, texts: &[String]) -> Vec<Sql> {
    zip(&key.columns, texts)
        .map(|(column, text)| sql!("{text}::{base}", text, base = column.base_type))
        .collect()
}

/// Returns the clause of `alter table` that makes the key unique.
pub(crate) fn add_constraint(key: &Key) -> Sql {
    if key.is_nullable() {
        sql!("add unique ({key})", key = key.names())
    } else {
        sql!("add primary key ({key})", key = key.names())
    }
}
