//! Reads the key of the messages from a table's unique indexes, and checks the other unique keys.
//! A wrong key silently lets duplicates through, so in any doubt the operator has to name it.

use super::{facts::Source, report::Finding};
use crate::service::{
    format,
    inbox::{Column, Identifier, Index, Key, Parent},
    run::command::Command,
};

/// A default that contains one of these generates a UUID, as `gen_random_uuid()` does.
const UUID_GENERATORS: [&str; 3] = ["random", "uuid_generate", "uuidv"];

const ADD_ORDINARY_KEY: &str = "Add an ordinary unique key on the columns that identify a message, \
    make those columns `not null`, and name them with --key";

/// Returns the key, or the reason why there is none. `invocation` is the operator's command.
///
/// 1. `--key` decides. It must be unique already, unless the table is partitioned.
/// 2. Otherwise it is the table's only unique key, or a key that is `not null` if all others are
///    serial or identity columns. A generated UUID is not enough to rule out a key, because
///    consumers may supply its value.
/// 3. The time by which a table is partitioned is not part of a key, and a key that contains
///    another one does not count.
pub(super) fn choose_key(
    table: &Parent,
    source: &Source,
    wanted: &[Identifier],
    invocation: &Command,
) -> Result<Key, Finding> {
    check_columns_exist(table, wanted)?;

    let candidates = best_candidates(table, source, wanted);
    let columns = match candidates.as_slice() {
        [index] => {
            check_key_index(index)?;
            &index.columns
        }
        [] if wanted.is_empty() => return Err(explain_missing_key(source)),
        [] if source.is_partitioned => wanted,
        [] => {
            return Err(Finding::change(
                format!("the table has no unique key on {}", format::tuple(wanted)),
                "Create a unique key on those columns, or name other columns with --key",
            ));
        }
        several => return Err(explain_ambiguous_key(several, table, invocation)),
    };

    let Some(key) = Key::new(table, columns) else {
        return Err(Finding::change(
            "the table has no unique key apart from the time column by which it is partitioned",
            "Name the columns that identify a message with --key",
        ));
    };
    check_equal_nulls(&key, source)?;
    for column in &key.columns {
        check_key_column(column, source)?;
    }
    Ok(key)
}

/// Reports each further unique key that the application fills, because the application may rely on
/// it. Such a key stops the adoption, unless the operator has accepted its loss.
pub(super) fn check_other_keys(
    table: &Parent,
    source: &Source,
    key: &Key,
    is_accepted: bool,
) -> Vec<Finding> {
    const CONSEQUENCE: &str = "The daily partitions get a plain index instead, so a new message \
                               is stored even if it repeats a value of this key";

    let mut found = Vec::new();
    for index in candidate_keys(source) {
        if key.is_within(&index.columns) || has_generated_id(&index, table) {
            continue;
        }
        let name = &index.name.name;
        let cause = format!("the unique key {name} will no longer be enforced");
        found.push(if is_accepted {
            Finding::warning(cause, CONSEQUENCE)
        } else {
            let remedy = format!(
                "{CONSEQUENCE}. That is harmless if the values never repeat, as with an id that \
                 your ORM generates. If your application relies on the key, enforce it in another \
                 table first. Then add --accept-differences"
            );
            Finding::change(cause, remedy)
        });
    }
    found
}

/// Returns the unique indexes that could be the key. It removes the time columns of a partitioned
/// table from them, and omits an index that another one implies.
pub(super) fn candidate_keys(source: &Source) -> Vec<Index> {
    let mut indexes = source.unique_indexes.clone();
    for index in &mut indexes {
        index
            .columns
            .retain(|name| !source.time_columns.contains(name));
    }

    // Plain indexes come first, and among them those with fewer columns. An index is then always
    // visited after one that implies it. Among equals, one with the ordinary equality is kept.
    indexes.sort_by_key(|index| {
        (
            index.is_partial || index.has_expressions,
            index.columns.len(),
            index.has_other_equality,
        )
    });

    let mut candidates: Vec<Index> = Vec::new();
    for index in indexes {
        if !candidates.iter().any(|earlier| implies(earlier, &index)) {
            candidates.push(index);
        }
    }
    candidates
}

/// Whether the index has a serial id or a generated UUID, and so is not meant to reject rows.
pub(super) fn has_generated_id(index: &Index, table: &Parent) -> bool {
    columns_of(index, table).any(is_generated_id)
}

pub(super) fn is_generated_id(column: &Column) -> bool {
    column.is_serial() || is_generated_uuid(column)
}

/// Returns the candidates that match `--key`. Without that flag, it returns the candidate that
/// rule 2 of [`choose_key`] selects, or else all of them.
fn best_candidates(table: &Parent, source: &Source, wanted: &[Identifier]) -> Vec<Index> {
    let mut candidates = candidate_keys(source);
    if !wanted.is_empty() {
        candidates.retain(|index| {
            index.columns.len() == wanted.len() && contains_all(&index.columns, wanted)
        });
        return candidates;
    }

    let without_serials: Vec<&Index> = candidates
        .iter()
        .filter(|index| !table.has_serial_in(index))
        .collect();
    match without_serials[..] {
        [only] if !is_nullable(only, table) => vec![only.clone()],
        _ => candidates,
    }
}

/// Whether rows that are unique in `index` are always unique in `other` too.
fn implies(index: &Index, other: &Index) -> bool {
    !index.is_partial && !index.has_expressions && contains_all(&other.columns, &index.columns)
}

fn contains_all(columns: &[Identifier], wanted: &[Identifier]) -> bool {
    wanted.iter().all(|name| columns.contains(name))
}

fn columns_of<'a>(index: &'a Index, table: &'a Parent) -> impl Iterator<Item = &'a Column> {
    index.columns.iter().filter_map(|name| table.column(name))
}

fn is_nullable(index: &Index, table: &Parent) -> bool {
    columns_of(index, table).any(|column| !column.is_not_null)
}

fn is_generated_uuid(column: &Column) -> bool {
    let default = column.default.as_deref().unwrap_or_default();
    let is_literal = default.starts_with('\'');
    !is_literal && UUID_GENERATORS.iter().any(|name| default.contains(name))
}

/// Fails if `--key` names a column that the table lacks. The finding gives the position and not the
/// name, because a misplaced argument may be a secret.
fn check_columns_exist(table: &Parent, wanted: &[Identifier]) -> Result<(), Finding> {
    let Some(position) = wanted.iter().position(|name| table.column(name).is_none()) else {
        return Ok(());
    };
    let names: Vec<&String> = table.columns.iter().map(|column| &column.name.0).collect();
    let cause = format!(
        "the name at position {} in the --key list is not one of the table's columns {}",
        position + 1,
        format::tuple(&names)
    );
    Err(Finding::change(cause, "Correct --key"))
}

/// Refuses a unique index whose idea of a duplicate an inbox cannot reproduce.
fn check_key_index(index: &Index) -> Result<(), Finding> {
    let flaw = if index.is_partial {
        "is partial"
    } else if index.has_expressions {
        "is on an expression"
    } else if index.has_other_equality {
        "uses a collation or an equality operator that inboxd cannot hash"
    } else {
        return Ok(());
    };
    Err(Finding::refusal(
        format!("the unique key {} {flaw}", index.name),
        ADD_ORDINARY_KEY,
    ))
}

/// Refuses a key for whose nulls the table detects duplicates, with whichever index. An inbox would
/// accept them.
fn check_equal_nulls(key: &Key, source: &Source) -> Result<(), Finding> {
    let mut indexes = source.unique_indexes.iter();
    match indexes.find(|index| index.has_equal_nulls && key.is_within(&index.columns)) {
        Some(index) if key.is_nullable() => Err(Finding::refusal(
            format!(
                "the unique key {} is nullable and uses `nulls not distinct`",
                index.name
            ),
            require_values(key),
        )),
        Some(_) | None => Ok(()),
    }
}

/// The remedy for a key that can be null.
pub(super) fn require_values(key: &Key) -> String {
    let nullable = key.columns.iter().filter(|column| !column.is_not_null);
    let names: Vec<&Identifier> = nullable.map(|column| &column.name).collect();
    format!(
        "An inbox accepts every delivery of a message that has a null in its key. Make {} \
         `not null`, after you have replaced any nulls by a fixed value, both in the table and in \
         your consumers' inserts",
        format::list(&names)
    )
}

/// Refuses a key column that the guard cannot read or hash.
fn check_key_column(column: &Column, source: &Source) -> Result<(), Finding> {
    if source.inaccessible_columns.contains(&column.name) {
        return Err(Finding::refusal(
            format!(
                "the table's owner is not allowed to use the type of the column {}",
                column.name
            ),
            "Grant the owner `usage` on the schema of that type",
        ));
    }

    let flaw = if column.is_generated {
        "is generated, so inboxd's trigger cannot read it to detect duplicates"
    } else if source.unhashable_columns.contains(&column.name) {
        "uses a collation or an equality operator that inboxd cannot hash"
    } else {
        return Ok(());
    };
    Err(Finding::refusal(
        format!("the column {} of the message key {flaw}", column.name),
        "Add a unique key on other columns, and name those columns with --key",
    ))
}

/// The finding for a table without a unique key. A partitioned table needs only `--key`, because
/// its key need not be unique already.
fn explain_missing_key(source: &Source) -> Finding {
    let cause = "the table has no unique key";
    if source.is_partitioned {
        Finding::change(
            cause,
            "Use --key to name the columns that identify a message",
        )
    } else {
        Finding::refusal(
            cause,
            "Create a unique key on the columns that identify a message",
        )
    }
}

/// The finding for several possible keys. It has a command for each usable key, and begins with the
/// most likely one.
fn explain_ambiguous_key(indexes: &[Index], table: &Parent, invocation: &Command) -> Finding {
    let mut indexes: Vec<&Index> = indexes.iter().collect();
    indexes.sort_by_key(|index| {
        (
            table.has_serial_in(index),
            is_nullable(index, table),
            has_generated_id(index, table),
        )
    });

    let mut keys = Vec::new();
    let mut commands = Vec::new();
    for index in indexes {
        keys.push(describe_key(index, table));
        if !index.has_expressions && !index.is_partial {
            commands.push(invocation.with(key_flag(&index.columns)).to_string());
        }
    }

    let cause = format!(
        "more than one unique key could identify a message: {}",
        keys.join(" and ")
    );
    if commands.is_empty() {
        return Finding::change(cause, ADD_ORDINARY_KEY);
    }
    let remedy = format!(
        "Choose the key whose value is the same in every delivery of a message, and run {}",
        commands.join(" or ")
    );
    Finding::change(cause, remedy)
}

/// The name and the columns of a key, with the reason to doubt that it identifies a message.
fn describe_key(index: &Index, table: &Parent) -> String {
    let doubt = if has_generated_id(index, table) {
        " with a generated default"
    } else if is_nullable(index, table) {
        " with nulls allowed"
    } else {
        ""
    };
    let columns = format::tuple(&index.columns);
    format!("{} {columns}{doubt}", index.name.name)
}

fn key_flag(columns: &[Identifier]) -> String {
    let names: Vec<String> = columns
        .iter()
        .map(|name| format::shell_word(&name.0))
        .collect();
    format!("--key {}", names.join(","))
}
