//! What an adoption knows about a table besides [`Table`], from `sql/catalog/adoptable.sql`.

use serde::Deserialize;

use crate::{
    inbox::{Day, Identifier, QualifiedName},
    inspect::{DAY_COLUMN, Relation, Table, UniqueIndex},
    postgres::{DbError, Role, Session, Sql, sql, sql_file},
};

#[derive(Debug, Deserialize)]
pub(super) struct Source {
    pub(super) is_partitioned: bool,
    /// Whether it is a table, without inheritance and without a parent.
    pub(super) is_standalone: bool,
    pub(super) columns: Vec<SourceColumn>,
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
pub(super) struct SourceColumn {
    pub(super) name: Identifier,
    pub(super) is_identity: bool,
    pub(super) is_generated: bool,
    pub(super) default_text: Option<String>,
    pub(super) comment: Option<String>,
    pub(super) is_hashable: bool,
    /// Whether the owner may use the schema of its type.
    pub(super) is_type_usable: bool,
    /// Whether it is a time by which the table is partitioned.
    pub(super) is_partition_time: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct Index {
    pub(super) name: QualifiedName,
    /// Without its expressions.
    pub(super) columns: Vec<Identifier>,
    /// Whether it has the equality of its columns' types and collations.
    pub(super) has_usual_equality: bool,
    pub(super) is_valid: bool,
    pub(super) is_partial: bool,
    pub(super) has_expressions: bool,
    /// `nulls not distinct`
    pub(super) has_equal_nulls: bool,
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
    pub(super) async fn read(session: &mut Session, table: &Table) -> Result<Self, DbError> {
        let query = sql!(sql_file!("catalog/adoptable"), table = table.oid);
        session.fetch_one(&Role::Login, query).await
    }

    /// The default of the column that an interrupted adoption has added.
    pub(super) fn day_function(&self) -> Option<QualifiedName> {
        let column = self
            .progress
            .and(self.column(&Identifier(DAY_COLUMN.into())))?;
        column
            .default_text
            .as_ref()?
            .strip_suffix("()")?
            .parse()
            .ok()
    }

    /// The table as the only partition of an inbox, with the unique indexes of its newest leaf.
    pub(super) fn as_partition(&self) -> Relation {
        let is_unique = |index: &&Index| {
            self.unique_indexes
                .iter()
                .any(|unique| unique.name == index.name)
        };
        let indexes = self
            .leaves
            .last()
            .into_iter()
            .flat_map(|leaf| &leaf.indexes);
        let unique = indexes.filter(is_unique);
        Relation {
            bound: Some("FOR VALUES FROM (MINVALUE) TO (MAXVALUE)".into()),
            is_partitioned: self.is_partitioned,
            unique_indexes: unique
                .map(|index| UniqueIndex {
                    name: index.name.clone(),
                    columns: index.columns.clone(),
                    is_plain: true,
                    ..UniqueIndex::default()
                })
                .collect(),
            ..Relation::default()
        }
    }

    pub(super) fn column(&self, name: &Identifier) -> Option<&SourceColumn> {
        self.columns.iter().find(|column| column.name == *name)
    }
}

impl Definitions {
    pub(super) async fn read(session: &mut Session, table: &Table) -> Result<Self, DbError> {
        let query = sql!(sql_file!("catalog/definitions"), table = table.oid);
        session.fetch_one(&Role::Login, query).await
    }
}

pub(super) fn statements(definitions: &[String]) -> Vec<Sql> {
    definitions
        .iter()
        .map(|text| Sql::from_catalog(text))
        .collect()
}
