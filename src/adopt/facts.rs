//! What an adoption knows about a table besides [`Parent`], from `sql/catalog/adoptable.sql`.

use serde::Deserialize;

use crate::{
    error::Result,
    inbox::{Day, Identifier, QualifiedName},
    inspect::{Index, Parent, Relation},
    postgres::{Session, Sql, sql_file},
};

const IN_CONSUMER: &str = "Do that work in the consumer";
const LATER: &str = "Remove it, and create it again after the adoption";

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

/// An object that cannot follow the table's name to the inbox. Its text is the reason for the
/// refusal, with the remedy.
#[derive(Debug, Deserialize, thiserror::Error)]
#[serde(tag = "kind", content = "name", rename_all = "snake_case")]
pub(super) enum Dependent {
    #[error(
        "the foreign key {0} references it, and the rows of an inbox expire. Give the consumer a \
         table that nothing references"
    )]
    IncomingForeignKey(String),
    #[error("its exclusion constraint {0} cannot hold across days. Use a unique key")]
    ExclusionConstraint(String),
    #[error("its key {0} is deferrable. Make it immediate")]
    DeferrableKey(String),
    #[error("its constraint {0} is `not valid` or `no inherit`. Make it hold for all rows")]
    PartialConstraint(String),
    #[error("its row trigger {0} would fire when a duplicate's row moves. {IN_CONSUMER}")]
    RowTrigger(String),
    #[error("its trigger {0} on updates would fire for duplicates. {IN_CONSUMER}")]
    UpdateTrigger(String),
    #[error(
        "the function {0} depends on the search_path, and the guard has its own. Run \
         `alter function {0} set search_path from current`"
    )]
    UnqualifiedFunction(String),
    #[error(
        "the publication {0} has a row filter or a column list, with which a duplicate's row \
         cannot move. Publish whole rows, or only inserts"
    )]
    PartialPublication(String),
    #[error("its owner may not create the foreign key to {0} again. Grant it `references` there")]
    ForbiddenReference(String),
    #[error("{0} would rewrite the guard's statements. {IN_CONSUMER}")]
    Rule(String),
    #[error("the view {0} would not see the new days. {LATER}")]
    View(String),
    #[error("{0} uses the table, its row type or its sequence. {LATER}")]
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
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self> {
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
        let mut unique = self.unique_indexes.clone();
        let newest = self.leaves.last();
        unique.retain(|index| newest.is_some_and(|leaf| leaf.indexes.contains(index)));
        Relation {
            bound: Some("FOR VALUES FROM (MINVALUE) TO (MAXVALUE)".into()),
            is_partitioned: self.is_partitioned,
            unique_indexes: unique,
            ..Relation::default()
        }
    }
}

impl Definitions {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self> {
        session
            .describe(sql_file!("catalog/definitions"), table)
            .await
    }
}

pub(super) fn statements(definitions: &[String]) -> Vec<Sql> {
    Vec::from_iter(definitions.iter().map(|text| Sql::from_catalog(text)))
}
