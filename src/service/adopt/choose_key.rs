//! Reads the key of the messages from a table's unique indexes.

use super::{facts::Source, report::Finding};
use crate::service::{
    format,
    inbox::{Column, Identifier, Index, Key, Parent},
};

/// The defaults that give each row a new value.
const GENERATORS: [&str; 4] = ["nextval(", "random", "uuid_generate", "uuidv"];

/// Returns the key, or the reason why there is none. The rules:
///
/// 1. `--key` decides. It must be unique already, unless the table is partitioned.
/// 2. Otherwise it is the only unique key, or the only one that the database does not fill.
/// 3. The time by which a table is partitioned is not part of a key, and a key that contains
///    another one does not count.
pub(super) fn choose_key(
    table: &Parent,
    source: &Source,
    wanted: &[Identifier],
) -> Result<Key, Finding> {
    check_columns_exist(table, wanted)?;

    let candidates = best_candidates(table, source, wanted);
    let columns = match candidates.as_slice() {
        [index] => {
            check_key_index(index, table)?;
            &index.columns
        }
        [] if wanted.is_empty() => return Err(explain_missing_key(source)),
        [] if source.is_partitioned => wanted,
        [] => {
            return Err(Finding::change(
                format!("it has no unique key on {}", format::tuple(wanted)),
                "Create it, or choose another --key",
            ));
        }
        several => return Err(explain_ambiguous_key(several)),
    };

    let Some(key) = Key::new(table, columns) else {
        return Err(Finding::change(
            "it has no unique key besides its time",
            "Name the columns that identify a message with --key",
        ));
    };
    for column in &key.columns {
        check_key_column(column, source)?;
    }
    Ok(key)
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

/// Whether the index gets a new value for each row from the database, as a surrogate id does.
pub(super) fn is_filled_by_database(index: &Index, table: &Parent) -> bool {
    let columns: Vec<&Column> = index
        .columns
        .iter()
        .filter_map(|name| table.column(name))
        .collect();
    if columns.iter().any(|column| has_generator(column)) {
        return true;
    }

    // Any other function counts only if the consumer provides no part of the key.
    !index.has_expressions && columns.iter().all(|column| default_call(column).is_some())
}

/// Returns the candidates that match `--key`. Without that flag, it prefers the candidates whose
/// values come from the consumer.
fn best_candidates(table: &Parent, source: &Source, wanted: &[Identifier]) -> Vec<Index> {
    let mut candidates = candidate_keys(source);
    let is_natural = |index: &Index| !is_filled_by_database(index, table);
    if !wanted.is_empty() {
        candidates.retain(|index| {
            index.columns.len() == wanted.len() && contains_all(&index.columns, wanted)
        });
    } else if candidates.iter().any(is_natural) {
        candidates.retain(is_natural);
    }
    candidates
}

/// Whether rows that are unique in `index` are always unique in `other` too.
fn implies(index: &Index, other: &Index) -> bool {
    !index.is_partial && !index.has_expressions && contains_all(&other.columns, &index.columns)
}

fn contains_all(columns: &[Identifier], wanted: &[Identifier]) -> bool {
    wanted.iter().all(|name| columns.contains(name))
}

/// Whether the column is an identity, or has a default that gives each row a new value.
fn has_generator(column: &Column) -> bool {
    match default_call(column) {
        Some(call) => GENERATORS.iter().any(|name| call.contains(name)),
        None => column.is_identity,
    }
}

/// The column's default, if that calls a function and is not a literal.
fn default_call(column: &Column) -> Option<&str> {
    column
        .default
        .as_deref()
        .filter(|default| !default.starts_with('\'') && default.contains('('))
}

/// Fails if `--key` names a column that the table lacks. The finding gives the position and not the
/// name, because a misplaced argument may be a secret.
fn check_columns_exist(table: &Parent, wanted: &[Identifier]) -> Result<(), Finding> {
    let Some(position) = wanted.iter().position(|name| table.column(name).is_none()) else {
        return Ok(());
    };
    let names: Vec<&String> = table.columns.iter().map(|column| &column.name.0).collect();
    let cause = format!(
        "part {} of --key is not one of its columns {}",
        position + 1,
        format::tuple(&names)
    );
    Err(Finding::change(cause, "Correct --key"))
}

/// Refuses a unique index whose idea of a duplicate an inbox cannot reproduce.
fn check_key_index(index: &Index, table: &Parent) -> Result<(), Finding> {
    let is_nullable = Key::new(table, &index.columns).is_some_and(|key| key.is_nullable());
    let flaw = if index.is_partial {
        "is partial"
    } else if index.has_expressions {
        "is on an expression"
    } else if index.has_equal_nulls && is_nullable {
        "is nullable with `nulls not distinct`"
    } else if index.has_other_equality {
        "has an equality that inboxd cannot hash"
    } else {
        return Ok(());
    };
    Err(Finding::refusal(
        format!("its key {} {flaw}", index.name),
        "Add a plain unique key, and name it with --key",
    ))
}

/// Refuses a key column that the guard cannot read or hash.
fn check_key_column(column: &Column, source: &Source) -> Result<(), Finding> {
    if source.inaccessible_columns.contains(&column.name) {
        return Err(Finding::refusal(
            format!("its owner may not use the type of {}", column.name),
            "Grant it `usage` on that type's schema",
        ));
    }

    let flaw = if column.is_generated {
        "is generated, and a trigger cannot read it"
    } else if source.unhashable_columns.contains(&column.name) {
        "has an equality that inboxd cannot hash"
    } else {
        return Ok(());
    };
    Err(Finding::refusal(
        format!("the column {} of its key {flaw}", column.name),
        "Add a key on other columns, and name it with --key",
    ))
}

/// The finding for a table without a unique key. A partitioned table needs only `--key`, because
/// its key need not be unique already.
fn explain_missing_key(source: &Source) -> Finding {
    let cause = "it has no unique key";
    if source.is_partitioned {
        Finding::change(
            cause,
            "Use --key to name the columns that identify a message",
        )
    } else {
        Finding::refusal(cause, "Create one on the columns that identify a message")
    }
}

/// The finding for several possible keys, with the `--key` flag for each one that is usable.
fn explain_ambiguous_key(indexes: &[Index]) -> Finding {
    let mut keys = Vec::new();
    let mut flags = Vec::new();
    for index in indexes {
        keys.push(format!(
            "{} {}",
            index.name.name,
            format::tuple(&index.columns)
        ));
        if !index.has_expressions && !index.is_partial {
            flags.push(key_flag(&index.columns));
        }
    }
    if flags.is_empty() {
        flags.push("a plain unique key".into());
    }

    Finding::change(
        format!(
            "more than one unique key could be meant: {}",
            keys.join(" and ")
        ),
        format!(
            "Name the columns that identify a message: add {}. The other keys will hold within a \
             day only",
            flags.join(" or ")
        ),
    )
}

fn key_flag(columns: &[Identifier]) -> String {
    let names: Vec<String> = columns
        .iter()
        .map(|name| format::shell_word(&name.0))
        .collect();
    format!("`--key {}`", names.join(","))
}
