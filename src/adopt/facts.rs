//! What an adoption knows about a table besides [`Parent`], from `sql/catalog/adoptable.sql`.

use serde::Deserialize;

use crate::{
    inbox::{Day, Identifier, QualifiedName},
    inspect::{Index, Parent, Relation},
    postgres::{DbError, Session, Sql, sql_file},
};

#[derive(Debug, Deserialize)]
pub(super) struct Source {
    pub(super) is_partitioned: bool,
    /// Whether it is a table, without inheritance and without a parent.
    pub(super) is_standalone: bool,
    /// The columns whose equality no hash function agrees with, so that the guard cannot use them.
    pub(super) unhashable_columns: Vec<Identifier>,
    /// The columns whose type is in a schema that the owner may not use.
    pub(super) inaccessible_columns: Vec<Identifier>,
    /// The dates and times by which the table is partitioned.
    pub(super) time_columns: Vec<Identifier>,
    /// Those of the table, and those of its newest partition.
    pub(super) unique_indexes: Vec<Index>,
    /// The table itself, or the partitions that hold its rows.
    pub(super) leaves: Vec<Leaf>,
    pub(super) dependents: Vec<Dependent>,
    /// Whether it has an index that is not unique, which the inbox gets too.
    pub(super) has_plain_index: bool,
    pub(super) bytes: i64,
    pub(super) updated_rows: i64,
    pub(super) publications: Vec<Identifier>,
    pub(super) is_rails: bool,
    pub(super) has_partman: bool,
    /// The schema of `pg_stat_statements`.
    pub(super) statements_schema: Option<Identifier>,
    /// `None` until an adoption has added its column.
    pub(super) progress: Option<Progress>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Leaf {
    pub(super) name: QualifiedName,
    pub(super) indexes: Vec<Index>,
    pub(super) has_replica_identity: bool,
}

/// An object that cannot follow the table's name to the inbox.
#[derive(Debug, Deserialize)]
#[serde(tag = "kind", content = "name", rename_all = "snake_case")]
pub(super) enum Dependent {
    IncomingForeignKey(String),
    ExclusionConstraint(String),
    DeferrableKey(String),
    /// `not valid`, or `no inherit`.
    PartialConstraint(String),
    RowTrigger(String),
    UpdateTrigger(String),
    /// A function that names an object without its schema.
    UnqualifiedFunction(String),
    /// A publication with a row filter or a column list.
    PartialPublication(String),
    /// A referenced table on which the owner lacks the privilege `references`.
    ForbiddenReference(String),
    Rule(String),
    View(String),
    /// A function, a column or a policy that uses the table or its row type.
    User(String),
}

#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct Progress {
    /// The `inbox_day` of all rows of the table.
    pub(super) day: Day,
    pub(super) is_validated: bool,
}

/// The statements of `sql/catalog/definitions.sql`.
#[derive(Deserialize)]
pub(super) struct Definitions {
    pub(super) indexes_and_foreign_keys: Vec<String>,
    pub(super) drop_indexes: Vec<String>,
    /// Grants, policies, statement triggers and the comment.
    pub(super) properties: Vec<String>,
    pub(super) drop_properties: Vec<String>,
}

impl Source {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self, DbError> {
        session
            .describe(sql_file!("catalog/adoptable"), table)
            .await
    }

    /// The default of the column that an interrupted adoption has added.
    pub(super) fn day_function(&self, table: &Parent) -> Option<QualifiedName> {
        self.progress.and(table.default_function())
    }

    /// The table as the only partition of an inbox, with the unique indexes of its newest leaf.
    pub(super) fn as_partition(&self) -> Relation {
        let newest = self
            .leaves
            .last()
            .into_iter()
            .flat_map(|leaf| &leaf.indexes);
        let unique = newest.filter(|index| self.unique_indexes.contains(index));
        Relation {
            bound: Some("FOR VALUES FROM (MINVALUE) TO (MAXVALUE)".into()),
            is_partitioned: self.is_partitioned,
            unique_indexes: unique.cloned().collect(),
            ..Relation::default()
        }
    }
}

impl Definitions {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self, DbError> {
        session
            .describe(sql_file!("catalog/definitions"), table)
            .await
    }
}

pub(super) fn statements(definitions: &[String]) -> Vec<Sql> {
    definitions
        .iter()
        .map(|text| Sql::from_catalog(text))
        .collect()
}
