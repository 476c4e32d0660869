//! Gives a partition the keys that the table had before its adoption. A key is recognised by its
//! definition, such as `primary key USING btree (id)`, and never by its name.

use super::{
    description::{Description, Kind, Part, Rename},
    expected::{Expected, former_key},
};
use crate::service::{
    inbox::{FORMER_KEY_SUFFIX, Identifier, Key, QualifiedName, Relation},
    postgres::{Sql, sql, sql_file},
};

/// A name has at most 63 bytes. This leaves room for a suffix such as `_serial_key1234`.
const MAX_STEM_BYTES: usize = 48;

/// The keys that an empty partition loses and gets.
#[derive(Debug, Default)]
pub(super) struct KeyChanges {
    dropped: Vec<Part>,
    created: Vec<Part>,
    /// The definitions of the keys for which the partition has only a plain index.
    former_definitions: Vec<String>,
}

impl KeyChanges {
    /// Plans the changes by these rules. There are none if the partition has the right keys
    /// already.
    ///
    /// 1. An old key comes back if it has held all the time: it contains the messages' key, or the
    ///    partition has the same index. One that an operator has removed would skip new messages.
    ///    A further key comes back in place of its plain index.
    /// 2. The partition loses the indexes that those replace, and its own on the messages' key.
    pub(super) fn plan(expected: &Expected, partition: &Relation, key: &Key) -> Self {
        let has_same_index = |keys: &Description, wanted: &Part| {
            keys.of_kind(Kind::Key)
                .any(|other| index_definition(other) == index_definition(wanted))
        };
        let mut former_definitions = Vec::new();
        let mut own_former_keys = Vec::new();
        for index in &partition.former_keys {
            let plain = former_key(&expected.partition, index);
            former_definitions.extend(plain.map(|it| index_definition(it).to_owned()));
            if index.origin.table == partition.name {
                own_former_keys.extend(plain);
            }
        }

        let created = expected.table.of_kind(Kind::Key).filter(|old| {
            expected.implied_keys.contains(&old.name)
                || has_same_index(&expected.partition, old)
                || has_definition_in(&former_definitions, old)
        });
        let message_key_index = key.find_index(&partition.unique_indexes);
        let own_keys = expected.partition.of_kind(Kind::Key);
        let dropped = own_keys.chain(own_former_keys).filter(|own| {
            message_key_index.is_some_and(|index| index.name.name == own.name)
                || has_same_index(&expected.table, own)
        });

        let changes = Self {
            dropped: dropped.cloned().collect(),
            created: created.cloned().collect(),
            former_definitions,
        };
        if comparable_definitions(&changes.dropped, &expected.partition)
            == comparable_definitions(&changes.created, &expected.table)
        {
            return Self::default();
        }
        changes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.dropped.is_empty() && self.created.is_empty()
    }

    /// The partition as it will be after these changes.
    pub(super) fn preview(&self, expected: &Expected) -> Description {
        let mut partition = expected.partition.clone();
        partition.remove_where(|part| belongs_to_any(part, &self.dropped));
        for part in expected.table.parts() {
            if belongs_to_any(part, &self.created) {
                partition.set(part.clone());
            }
        }
        partition
    }

    /// The statement that applies the changes to a partition. It fails if the partition has rows.
    pub(super) fn apply_sql(
        &self,
        expected: &Expected,
        partition: &QualifiedName,
        key: &Key,
    ) -> Sql {
        let mut changes: Vec<Sql> = self
            .dropped
            .iter()
            .map(|own| drop_key_sql(partition, own))
            .collect();
        for (number, old) in (1..).zip(&self.created) {
            let suffix = if has_definition_in(&self.former_definitions, old) {
                FORMER_KEY_SUFFIX
            } else {
                "_key_"
            };
            let index = partition.sibling(temporary_name(partition, suffix, number));
            changes.extend(create_key_sql(partition, &index, old));
            // A tablespace that is gone or forbidden is skipped. The last step reports that as a
            // difference.
            if let Some(tablespace) = expected.table.definition(Kind::IndexTablespace, &old.name) {
                changes.push(sql!(
                    "begin alter index {index} set tablespace {tablespace};
exception when insufficient_privilege or undefined_object then end",
                    index,
                    tablespace = Identifier(tablespace.into()),
                ));
            }
        }

        sql!(
            sql_file!("adopt/restore_keys"),
            partition,
            partition_name = partition.quoted(),
            changes = Sql::join(changes, ";\n"),
            key = key.names(),
        )
    }
}

/// Pairs each key of the expected table with an equal key of the partition, and returns the renames
/// that give the partition's keys the expected names. A key that has its name already keeps it.
pub(super) fn plan_renames(table: &Description, partition: &Description) -> Vec<Rename> {
    let mut unmatched: Vec<&Part> = partition.of_kind(Kind::Key).collect();
    let mut wanted: Vec<&Part> = table.of_kind(Kind::Key).collect();
    // Keys that have their name already go first, so that no equal key takes their index.
    wanted.sort_by_key(|key| !unmatched.contains(key));

    let mut renames = Vec::new();
    for key in wanted {
        let identical = unmatched.iter().position(|own| *own == key);
        let same_definition = unmatched
            .iter()
            .position(|own| own.definition == key.definition);
        if let Some(position) = identical.or(same_definition) {
            renames.push(Rename {
                from: unmatched.remove(position).name.clone(),
                to: key.name.clone(),
            });
        }
    }
    renames
}

/// Whether the part is one of these keys, or a property of one.
fn belongs_to_any(part: &Part, keys: &[Part]) -> bool {
    keys.iter().any(|key| part.belongs_to_index(&key.name))
}

/// The definitions and the tablespaces of some keys, in an order that allows a comparison.
fn comparable_definitions<'a>(
    keys: &'a [Part],
    table: &'a Description,
) -> Vec<(&'a str, Option<&'a str>)> {
    let mut definitions = Vec::new();
    for key in keys {
        let tablespace = table.definition(Kind::IndexTablespace, &key.name);
        definitions.push((key.definition.as_str(), tablespace));
    }
    definitions.sort();
    definitions
}

fn has_definition_in(definitions: &[String], key: &Part) -> bool {
    definitions.iter().any(|it| it == index_definition(key))
}

/// The definition of a key's index, from `USING` on.
fn index_definition(key: &Part) -> &str {
    let start = key.definition.find("USING ").unwrap_or_default();
    &key.definition[start..]
}

/// The words for the key in `add constraint`. `None` if it is only an index.
fn constraint_keywords_sql(key: &Part) -> Option<Sql> {
    if key.definition.starts_with("primary key ") {
        Some(sql!("primary key"))
    } else if key.definition.starts_with("unique constraint ") {
        Some(sql!("unique"))
    } else {
        None
    }
}

fn drop_key_sql(partition: &QualifiedName, key: &Part) -> Sql {
    if constraint_keywords_sql(key).is_some() {
        let name = Identifier(key.name.clone());
        sql!(
            "alter table {partition} drop constraint {name}",
            partition,
            name
        )
    } else {
        sql!("drop index {index}", index = partition.sibling(&key.name))
    }
}

fn create_key_sql(partition: &QualifiedName, index: &QualifiedName, key: &Part) -> Vec<Sql> {
    let name = Identifier(index.name.clone());
    let mut statements = vec![sql!(
        "create unique index {name} on {partition} {definition}",
        name,
        partition,
        definition = Sql::from_catalog(index_definition(key)),
    )];
    if let Some(constraint) = constraint_keywords_sql(key) {
        statements.push(sql!(
            "alter table {partition} add constraint {name} {constraint} using index {name}",
            partition,
            name,
            constraint
        ));
    }
    statements
}

/// The name of a key until the partition becomes the ordinary table.
fn temporary_name(partition: &QualifiedName, suffix: &str, number: u32) -> String {
    // The date is at the end of the partition's name, so a long name loses its start.
    let start = partition
        .name
        .ceil_char_boundary(partition.name.len().saturating_sub(MAX_STEM_BYTES));
    format!("{}{suffix}{number}", &partition.name[start..])
}
