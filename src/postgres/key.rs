//! A key in SQL: its hash and its equality, which is that of the unique index.

use super::{Sql, ToSql, sql};
use crate::inbox::{Column, Identifier, Key};

/// The key's columns of a row such as `new`.
pub(super) fn fields(key: &Key, row: &'static str) -> Vec<Sql> {
    key.columns
        .iter()
        .map(|column| sql!("{row}.{name}", row = sql!(row), name = column.name))
        .collect()
}

/// The hash of a key with these values, chained over its columns. It is null if a value is.
///
/// Every name has its schema, because the guard's fast path runs with the caller's `search_path`.
pub(super) fn hash(key: &Key, values: &[Sql], seed: i64) -> Sql {
    let mut hash = seed.to_sql();
    for (column, value) in key.columns.iter().zip(values) {
        let base = &column.base_type;
        let template = match (base.schema.as_str(), base.name.as_str()) {
            // The hash of an enum changes with a dump and restore.
            _ if column.is_enum => "case when {value} is not null then {seed} end",
            ("pg_catalog", "uuid") => "pg_catalog.uuid_hash_extended({value}, {seed})",
            ("pg_catalog", "text" | "varchar") => "pg_catalog.hashtextextended({value}, {seed})",
            ("pg_catalog", "int2" | "int4" | "int8") => {
                "pg_catalog.hashint8extended({value}, {seed})"
            }
            _ => {
                "case when {value} is not null \
                 then pg_catalog.hash_record_extended(row({value}), {seed}) end"
            }
        };
        hash = sql!(template, value, seed = hash);
    }
    hash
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

/// Makes the key unique in a partition. Logical replication needs an identity to publish a move.
pub(crate) fn constraint(key: &Key) -> Sql {
    let template = if key.is_nullable() {
        "add unique ({key}), replica identity full"
    } else {
        "add primary key ({key})"
    };
    sql!(template, key = key.names())
}
