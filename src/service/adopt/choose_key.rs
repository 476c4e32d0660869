//! Reads the key of the messages from a table's unique indexes.

use super::{
    facts::Source,
    report::{Finding, Severity::Refusal},
};
use crate::service::{
    format,
    inbox::Identifier,
    inspect::{Column, Index, Key, Parent},
};

/// The key, or why there is none. The rules:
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
    if let Some(index) = wanted.iter().position(|name| table.column(name).is_none()) {
        let columns = Vec::from_iter(table.columns.iter().map(|column| &column.name.0));
        let (part, columns) = (index + 1, format::tuple(&columns));
        return Err(Refusal.finding(
            format!("part {part} of --key is not one of its columns {columns}"),
            "Correct --key",
        ));
    }
    let candidates = best_candidates(table, source, wanted);
    let columns = match &candidates[..] {
        [index] => check_index(index, table)?,
        [] if wanted.is_empty() => {
            let remedy = if source.is_partitioned {
                "Use --key to name"
            } else {
                "Create one on"
            };
            let remedy = format!("{remedy} the columns that identify a message");
            return Err(Refusal.finding("it has no unique key", remedy));
        }
        [] if source.is_partitioned => wanted,
        [] => {
            let cause = format!("it has no unique key on {}", format::tuple(wanted));
            return Err(Refusal.finding(cause, "Create it, or choose another --key"));
        }
        several => {
            let keys = Vec::from_iter(
                several
                    .iter()
                    .map(|index| format!("{} {}", index.name.name, format::tuple(&index.columns))),
            );
            return Err(Refusal.finding(
                format!(
                    "more than one unique key could be meant: {}",
                    keys.join(" and ")
                ),
                "Name the columns that identify a message with --key. The other keys will hold \
                 within a day only",
            ));
        }
    };
    let key = Key::new(table, columns).ok_or(Refusal.finding(
        "it has no unique key besides its time",
        "Name the columns that identify a message with --key",
    ))?;
    key.columns
        .iter()
        .try_for_each(|column| check_column(column, source))?;
    Ok(key)
}

fn best_candidates(table: &Parent, source: &Source, wanted: &[Identifier]) -> Vec<Index> {
    let mut candidates = candidates(source);
    let is_natural = |index: &Index| !is_filled_by_database(index, table);
    if !wanted.is_empty() {
        candidates.retain(|index| {
            contains(&index.columns, wanted) && index.columns.len() == wanted.len()
        });
    } else if candidates.iter().any(is_natural) {
        candidates.retain(is_natural);
    }
    candidates
}

/// The unique indexes without the partitions' time, and without those that follow from another.
pub(super) fn candidates(source: &Source) -> Vec<Index> {
    let mut indexes = source.unique_indexes.clone();
    for index in &mut indexes {
        index
            .columns
            .retain(|name| !source.time_columns.contains(name));
    }
    indexes.sort_by_key(|index| {
        (
            index.is_partial || index.has_expressions,
            index.columns.len(),
            index.has_other_equality,
        )
    });
    let mut candidates: Vec<Index> = Vec::new();
    for index in indexes {
        let implies = |other: &Index| {
            !other.is_partial && !other.has_expressions && contains(&index.columns, &other.columns)
        };
        if !candidates.iter().any(implies) {
            candidates.push(index);
        }
    }
    candidates
}

fn contains(all: &[Identifier], some: &[Identifier]) -> bool {
    some.iter().all(|name| all.contains(name))
}

/// Whether a column of the key gets a new value for each row, as a surrogate id does.
pub(super) fn is_filled_by_database(index: &Index, table: &Parent) -> bool {
    let columns = || index.columns.iter().filter_map(|name| table.column(name));
    let calls = |column: &Column, parts: &[&str]| {
        let text = column.default.as_deref().unwrap_or_default();
        !text.starts_with('\'') && parts.iter().any(|part| text.contains(part))
    };
    columns().any(|column| {
        column.is_identity || calls(column, &["nextval(", "random", "uuid_generate", "uuidv"])
    }) || !index.has_expressions && columns().all(|column| calls(column, &["("]))
}

fn check_index<'a>(index: &'a Index, table: &Parent) -> Result<&'a [Identifier], Finding> {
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
        return Ok(&index.columns);
    };
    let cause = format!("its key {} {flaw}", index.name);
    Err(Refusal.finding(cause, "Add a plain unique key, and name it with --key"))
}

fn check_column(column: &Column, source: &Source) -> Result<(), Finding> {
    if source.inaccessible_columns.contains(&column.name) {
        let cause = format!("its owner may not use the type of {}", column.name);
        return Err(Refusal.finding(cause, "Grant it `usage` on that type's schema"));
    }
    let flaw = if column.is_generated {
        "is generated, and a trigger cannot read it"
    } else if source.unhashable_columns.contains(&column.name) {
        "has an equality that inboxd cannot hash"
    } else {
        return Ok(());
    };
    let cause = format!("the column {} of its key {flaw}", column.name);
    Err(Refusal.finding(cause, "Add a key on other columns, and name it with --key"))
}
