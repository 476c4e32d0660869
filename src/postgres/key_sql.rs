//! A key in SQL: its hash and its equality, which is that of the unique index.

use super::{Sql, ToSql, sql};
use crate::{
    inbox::Identifier,
    inspect::{Column, Key},
};

/// The key's columns of a row such as `new`.
pub(super) fn fields(key: &Key, row: &'static str) -> Vec<Sql> {
    let field = |column: &Column| sql!("{row}.{name}", row = sql!(row), name = column.name);
    key.columns.iter().map(field).collect()
}

/// The hash of a key with these values for the filter, chained over its columns. It is null if a
/// value is. Enums are left out, because their hashes change with a dump and restore.
///
/// Every name has its schema, because the guard's fast path runs with the caller's `search_path`.
pub(super) fn hash(key: &Key, values: &[Sql], seed: i64) -> Sql {
    let mut hash = seed.to_sql();
    for (column, value) in key.columns.iter().zip(values) {
        hash = if column.is_enum {
            unless_null(value, &hash)
        } else {
            hash_column(column, value, &hash)
        };
    }
    hash
}

/// The number of a key's advisory lock, from its [`hash`]. It covers the enums too.
pub(super) fn lock(key: &Key, values: &[Sql], hash: Sql) -> Sql {
    let columns = key.columns.iter().zip(values);
    let enums = columns.filter(|(column, _)| column.is_enum);
    enums.fold(hash, |seed, (_, value)| hash_row(value, &seed))
}

/// PostgreSQL's own hash of a 64-bit value folds its halves into one before it uses the seed, and
/// that of a numeric ignores the sign. Keys such as `partition << 32 | offset` would share locks.
fn hash_column(column: &Column, value: &Sql, seed: &Sql) -> Sql {
    let base = &column.base_type;
    let built_in = (base.schema == "pg_catalog").then_some(base.name.as_str());
    let hash = |template| sql!(template, value, seed);
    let fields = match built_in {
        Some("uuid") => return hash("pg_catalog.uuid_hash_extended({value}, {seed})"),
        Some("text" | "varchar") => return hash("pg_catalog.hashtextextended({value}, {seed})"),
        Some("int2" | "int4") => return hash("pg_catalog.hashint8extended({value}, {seed})"),
        Some("int8") => {
            return hash(
                "pg_catalog.hashint8extended({value} operator(pg_catalog.&) 4294967295, \
                 pg_catalog.hashint8extended({value} operator(pg_catalog.>>) 32, {seed}))",
            );
        }
        Some("timestamp") => "pg_catalog.timestamp_send({value})",
        Some("timestamptz") => "pg_catalog.timestamptz_send({value})",
        Some("time") => "pg_catalog.time_send({value})",
        Some("pg_lsn") => "pg_catalog.pg_lsn_send({value})",
        Some("xid8") => "pg_catalog.xid8send({value})",
        Some("numeric") => "{value}, {value} operator(pg_catalog.<) 0",
        _ => "{value}",
    };
    unless_null(value, &hash_row(&sql!(fields, value), seed))
}

fn hash_row(fields: &Sql, seed: &Sql) -> Sql {
    sql!(
        "pg_catalog.hash_record_extended(row({fields}), {seed})",
        fields,
        seed
    )
}

fn unless_null(value: &Sql, hash: &Sql) -> Sql {
    sql!("case when {value} is not null then {hash} end", value, hash)
}

/// Whether the row `stored` has a key with these values.
pub(super) fn matches(key: &Key, values: &[Sql]) -> Sql {
    let conditions = key.columns.iter().zip(values).map(|(column, value)| {
        let (name, base) = (&column.name, &column.base_type);
        // An extension's operator, such as that of citext, is in the schema of its type. The casts
        // leave no room for an overload there.
        let template = match (base.schema.as_str(), column.is_enum) {
            ("pg_catalog", _) => "stored.{name} = {value}",
            (_, true) => "stored.{name}::{base} = {value}::{base}",
            (_, false) => "stored.{name}::{base} operator({schema}.=) {value}::{base}",
        };
        sql!(
            template,
            name,
            value,
            base,
            schema = Identifier(base.schema.clone())
        )
    });
    Sql::join(conditions, " and ")
}

/// The values of a key from their texts.
pub(super) fn literals(key: &Key, texts: &[String]) -> Vec<Sql> {
    let literal =
        |(column, text): (&Column, _)| sql!("{text}::{base}", text, base = column.base_type);
    key.columns.iter().zip(texts).map(literal).collect()
}

/// Makes the key unique in a table.
pub(crate) fn constraint(key: &Key) -> Sql {
    let template = if key.is_nullable() {
        "add unique ({key})"
    } else {
        "add primary key ({key})"
    };
    sql!(template, key = key.names())
}
