//! A table as a set of parts, and the differences between two such sets. The parts cover all that
//! `pg_dump` prints for a table. `sql/catalog/description.sql` reads them.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use crate::service::{
    error::Result,
    postgres::{Session, sql_file},
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(transparent)]
pub(super) struct Description {
    parts: BTreeSet<Part>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub(super) struct Part {
    pub(super) kind: Kind,
    /// Empty if a table has only one part of this kind.
    pub(super) name: String,
    pub(super) definition: String,
}

/// The kind of a part. It is displayed as the words before the part's name.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, strum::Display,
)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    #[strum(to_string = "the owner")]
    Owner,
    #[strum(to_string = "the persistence")]
    Persistence,
    #[strum(to_string = "the access method")]
    AccessMethod,
    #[strum(to_string = "the tablespace")]
    Tablespace,
    #[strum(to_string = "the list of storage parameters")]
    StorageParameters,
    #[strum(to_string = "row-level security")]
    RowSecurity,
    #[strum(to_string = "row-level security for the owner")]
    ForcedRowSecurity,
    /// `full` or `nothing`.
    #[strum(to_string = "the replica identity")]
    ReplicaIdentity,
    #[strum(to_string = "the order of the columns")]
    ColumnOrder,
    #[strum(to_string = "the column")]
    Column,
    #[strum(to_string = "the default of")]
    Default,
    #[strum(to_string = "the storage or statistics configuration of the column")]
    ColumnSettings,
    #[strum(to_string = "the sequence")]
    Sequence,
    /// Any constraint but a primary key or a unique constraint.
    #[strum(to_string = "the constraint")]
    Constraint,
    #[strum(to_string = "the validation state of the constraint")]
    Validation,
    /// A unique index, with or without a constraint, that only a single table can have.
    #[strum(to_string = "the key")]
    Key,
    #[strum(to_string = "the comment on the key")]
    KeyComment,
    #[strum(to_string = "the comment on the index")]
    KeyIndexComment,
    #[strum(to_string = "the statistics target of the key")]
    KeyStatistics,
    #[strum(to_string = "the index")]
    Index,
    #[strum(to_string = "the statistics target of the index")]
    IndexStatistics,
    #[strum(to_string = "the tablespace of the index")]
    IndexTablespace,
    #[strum(to_string = "`cluster on` the index")]
    Cluster,
    #[strum(to_string = "the replica identity using the index")]
    IdentityIndex,
    #[strum(to_string = "the trigger")]
    Trigger,
    #[strum(to_string = "the row-level security policy")]
    Policy,
    #[strum(to_string = "the rule")]
    Rule,
    #[strum(to_string = "the statistics object")]
    Statistics,
    /// Statistics that the owner of the table could not create again.
    #[strum(to_string = "the statistics object")]
    ForeignStatistics,
    #[strum(to_string = "the grant to")]
    Grant,
    /// A grant by another role than the owner.
    #[strum(to_string = "the grant to")]
    DelegatedGrant,
    #[strum(to_string = "the revocation of the owner's privilege to")]
    RevokedPrivilege,
    #[strum(to_string = "the table's membership in the publication")]
    Publication,
    #[strum(to_string = "the comment on")]
    Comment,
    #[strum(to_string = "the security label of")]
    SecurityLabel,
    #[strum(to_string = "the extension of")]
    Extension,
    /// An object that is dropped with the column `inbox_day`.
    #[strum(to_string = "the")]
    UseOfDay,
}

/// What the last step of an undo does about the parts of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Treatment {
    /// It sets them as they are expected, whatever the partition has.
    Replaced,
    /// It creates the expected ones, and leaves those that the partition has.
    Added,
    /// It leaves them as the partition has them.
    Kept,
}

impl Kind {
    pub(super) fn treatment(self) -> Treatment {
        match self {
            Self::StorageParameters
            | Self::RowSecurity
            | Self::ForcedRowSecurity
            | Self::ReplicaIdentity
            | Self::Default
            | Self::ColumnSettings
            | Self::Sequence
            | Self::Validation
            | Self::KeyComment
            | Self::KeyIndexComment
            | Self::KeyStatistics
            | Self::IndexStatistics
            | Self::Cluster
            | Self::IdentityIndex
            | Self::Grant
            | Self::RevokedPrivilege
            | Self::Comment => Treatment::Replaced,
            Self::Trigger | Self::Policy | Self::Statistics | Self::Publication => Treatment::Added,
            Self::Owner
            | Self::Persistence
            | Self::AccessMethod
            | Self::Tablespace
            | Self::ColumnOrder
            | Self::Column
            | Self::Constraint
            | Self::Key
            | Self::Index
            | Self::IndexTablespace
            | Self::Rule
            | Self::ForeignStatistics
            | Self::DelegatedGrant
            | Self::SecurityLabel
            | Self::Extension
            | Self::UseOfDay => Treatment::Kept,
        }
    }

    /// Whether an adoption gives such parts to the inbox, where migrations can change them. It
    /// records the others, and also the plain indexes.
    pub(super) fn follows_to_inbox(self) -> bool {
        match self {
            Self::Owner
            | Self::Tablespace
            | Self::RowSecurity
            | Self::ForcedRowSecurity
            | Self::ColumnOrder
            | Self::Column
            | Self::Default
            | Self::ColumnSettings
            | Self::Sequence
            | Self::Constraint
            | Self::Validation
            | Self::Index
            | Self::IndexStatistics
            | Self::Trigger
            | Self::Policy
            | Self::Rule
            | Self::Statistics
            | Self::Grant
            | Self::Publication
            | Self::Comment
            | Self::UseOfDay => true,
            Self::Persistence
            | Self::AccessMethod
            | Self::StorageParameters
            | Self::ReplicaIdentity
            | Self::Key
            | Self::KeyComment
            | Self::KeyIndexComment
            | Self::KeyStatistics
            | Self::IndexTablespace
            | Self::Cluster
            | Self::IdentityIndex
            | Self::ForeignStatistics
            | Self::DelegatedGrant
            | Self::RevokedPrivilege
            | Self::SecurityLabel
            | Self::Extension => false,
        }
    }

    /// Whether such a part has the name of an index, and is dropped with that index.
    fn is_named_after_index(self) -> bool {
        matches!(
            self,
            Self::Key
                | Self::KeyComment
                | Self::KeyIndexComment
                | Self::KeyStatistics
                | Self::Index
                | Self::IndexStatistics
                | Self::IndexTablespace
                | Self::Cluster
                | Self::IdentityIndex
        )
    }
}

impl Part {
    /// Whether this part is the named index or key, or one of its properties.
    pub(super) fn belongs_to_index(&self, index: &str) -> bool {
        self.kind.is_named_after_index() && self.name == index
    }
}

impl Description {
    pub(super) async fn read(session: &mut Session, table_oid: u32) -> Result<Self> {
        let input = [("table", table_oid.to_string())];
        let parts: Vec<Part> = session
            .read_catalog(sql_file!("catalog/description"), &input)
            .await?;
        Ok(parts.into_iter().collect())
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &Part> {
        self.parts.iter()
    }

    pub(super) fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Part> {
        self.parts().filter(move |part| part.kind == kind)
    }

    pub(super) fn definition(&self, kind: Kind, name: &str) -> Option<&str> {
        let part = self.of_kind(kind).find(|part| part.name == name)?;
        Some(&part.definition)
    }

    /// The definition of a part of which a table has only one, and which therefore has no name.
    pub(super) fn sole_definition(&self, kind: Kind) -> Option<&str> {
        self.definition(kind, "")
    }

    /// The names and the values of the storage parameters, in their order.
    pub(super) fn storage_parameters(&self) -> Vec<(&str, &str)> {
        let list = self.sole_definition(Kind::StorageParameters);
        let settings = list.unwrap_or_default().split(", ");
        settings.filter_map(|text| text.split_once('=')).collect()
    }

    /// Adds a part, in the place of one with the same kind and name.
    pub(super) fn set(&mut self, part: Part) {
        self.remove_where(|old| old.kind == part.kind && old.name == part.name);
        self.parts.insert(part);
    }

    /// Replaces the part of which a table has only one. `None` removes it.
    pub(super) fn replace_sole_definition(&mut self, kind: Kind, definition: Option<String>) {
        self.remove_where(|part| part.kind == kind);
        if let Some(definition) = definition {
            self.parts.insert(Part {
                kind,
                name: String::new(),
                definition,
            });
        }
    }

    pub(super) fn remove_where(&mut self, matches: impl Fn(&Part) -> bool) {
        self.parts.retain(|part| !matches(part));
    }

    /// Returns a copy with renamed indexes. All renames apply at once, so two can swap their names.
    pub(super) fn with_index_names(&self, renames: &[Rename]) -> Self {
        let mut renamed = Self::default();
        for mut part in self.parts().cloned() {
            let rename = renames
                .iter()
                .find(|rename| part.belongs_to_index(&rename.from));
            if let Some(rename) = rename {
                part.name.clone_from(&rename.to);
            }
            renamed.parts.insert(part);
        }
        renamed
    }

    /// Lists the parts in which `actual` differs from this description, which is the expected one.
    pub(super) fn differences(&self, actual: &Self) -> Vec<Difference> {
        let unequal = self.parts.symmetric_difference(&actual.parts);
        let subjects: BTreeSet<(Kind, &str)> = unequal
            .map(|part| (part.kind, part.name.as_str()))
            .collect();
        subjects
            .into_iter()
            .map(|(kind, name)| Difference {
                kind,
                name: name.into(),
                expected: self.definition(kind, name).map(String::from),
                actual: actual.definition(kind, name).map(String::from),
            })
            .collect()
    }
}

impl FromIterator<Part> for Description {
    fn from_iter<I: IntoIterator<Item = Part>>(parts: I) -> Self {
        Self {
            parts: parts.into_iter().collect(),
        }
    }
}

/// The present name of an index, and the one that it gets.
#[derive(Debug)]
pub(super) struct Rename {
    pub(super) from: String,
    pub(super) to: String,
}

/// A part that a table lacks, has in addition, or has in another form.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) kind: Kind,
    name: String,
    expected: Option<String>,
    actual: Option<String>,
}

impl Difference {
    pub(super) fn is_addition(&self) -> bool {
        self.expected.is_none()
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        if !self.name.is_empty() {
            write!(f, " {}", self.name)?;
        }
        match (&self.expected, &self.actual) {
            (Some(expected), Some(actual)) => write!(f, " is `{actual}` instead of `{expected}`"),
            (Some(expected), None) => write!(f, " is lost: `{expected}`"),
            (None, Some(actual)) => write!(f, " is added: `{actual}`"),
            // `differences` never builds this, because one of the two tables has the part.
            (None, None) => Ok(()),
        }
    }
}

#[cfg(test)]
impl Description {
    /// Builds a description from the kind, the name and the definition of each part.
    pub(super) fn of(parts: &[(Kind, &str, &str)]) -> Self {
        let part = |&(kind, name, definition): &(Kind, &str, &str)| Part {
            kind,
            name: name.into(),
            definition: definition.into(),
        };
        parts.iter().map(part).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_names_the_part_and_both_its_forms() {
        let expected = Description::of(&[
            (Kind::ForcedRowSecurity, "", "forced"),
            (Kind::Column, "id", "bigint"),
            (Kind::Grant, "orders", "insert, select"),
        ]);
        let actual = Description::of(&[
            (Kind::Column, "id", "bigint"),
            (Kind::Policy, "all", "to public"),
            (Kind::Grant, "orders", "insert"),
        ]);

        let differences = expected.differences(&actual);
        let texts: Vec<String> = differences.iter().map(ToString::to_string).collect();
        assert_eq!(
            texts,
            [
                "row-level security for the owner is lost: `forced`",
                "the row-level security policy all is added: `to public`",
                "the grant to orders is `insert` instead of `insert, select`",
            ]
        );
    }
}
