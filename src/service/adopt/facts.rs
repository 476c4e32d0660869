//! What an adoption knows about a table besides [`Parent`], from `sql/catalog/adoptable.sql`.

use serde::Deserialize;

use crate::service::{
    error::Result,
    inbox::{Day, Identifier, Index, Parent, QualifiedName, Relation},
    postgres::{Session, Sql, sql, sql_file},
};

/// With more inserts than this for each update, the updates are occasional corrections.
const MAX_INSERTS_PER_UPDATE: i64 = 100;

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
    /// All columns that decide a row's partition, at any level and also within expressions.
    pub(super) partition_columns: Vec<Identifier>,
    /// The unique indexes of the table and of its newest partition.
    pub(super) unique_indexes: Vec<Index>,
    /// The statements that give another table of this name the same unique keys, with their names.
    pub(super) key_definitions: Vec<String>,
    /// The table itself, or the partitions that hold its rows.
    pub(super) leaves: Vec<Leaf>,
    pub(super) dependents: Vec<Dependent>,
    /// The `search_path` to suggest for the functions that run when a row is moved.
    pub(super) schemas_for_functions: Vec<Identifier>,
    /// The indexes that are not unique, which the inbox gets too.
    pub(super) plain_indexes: Vec<QualifiedName>,
    pub(super) storage_parameters: Vec<String>,
    /// The size with all indexes, as `inboxd status` reports it.
    pub(super) bytes: i64,
    /// The part of that size which a scan of an ordinary table may read.
    pub(super) scanned_bytes: i64,
    /// Whether it has never had a row, as far as its size and its statistics show.
    pub(super) is_unused: bool,
    pub(super) inserted_rows: i64,
    pub(super) updated_rows: i64,
    /// All publications that include it, also through its schema or as one of all tables.
    pub(super) publications: Vec<Identifier>,
    pub(super) memberships: Vec<Membership>,
    pub(super) is_rails: bool,
    /// Whether a session of the database has the JDBC driver's default `application_name`.
    pub(super) has_jdbc_session: bool,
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
    pub(super) is_unlogged: bool,
}

/// A publication that lists the table by its name.
#[derive(Debug, Deserialize)]
pub(super) struct Membership {
    pub(super) publication: Identifier,
    pub(super) is_via_root: bool,
    /// Whether the connected role owns both the publication and the table.
    pub(super) may_alter: bool,
    /// The column list and the row filter as SQL, or an empty text.
    pub(super) columns_and_filter: String,
}

/// An object that cannot follow the table's name to another table.
#[derive(Debug, Deserialize)]
pub(super) struct Dependent {
    pub(super) kind: DependentKind,
    pub(super) name: String,
}

#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum DependentKind {
    IncomingForeignKey,
    PartialConstraint,
    PartitionTrigger,
    UnqualifiedFunction,
    SecurityLabel,
    PartialPublication,
    PublicationException,
    Subscription,
    ForbiddenReference,
    Rule,
    View,
    User,
}

/// How far an unfinished adoption has come.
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
    /// Grants, policies, statement triggers, statistics and comments.
    pub(super) properties: Vec<String>,
    pub(super) drop_properties: Vec<String>,
}

impl Source {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self> {
        session
            .describe(sql_file!("catalog/adoptable"), table)
            .await
    }

    /// Whether the statistics show that updates are a part of the table's work. PostgreSQL counts a
    /// move by the guard or by an undo as a delete and an insert, so those are not among them.
    pub(super) fn is_updated(&self) -> bool {
        self.updated_rows > 0 && self.inserted_rows <= self.updated_rows * MAX_INSERTS_PER_UPDATE
    }

    /// Returns the function that is the default of `inbox_day`. `None` unless an interrupted
    /// adoption has added that column.
    pub(super) fn day_function(&self, table: &Parent) -> Option<QualifiedName> {
        if self.progress.is_some() {
            table.default_function()
        } else {
            None
        }
    }

    /// The table as the only partition of an inbox, with the unique indexes of its newest leaf.
    pub(super) fn as_partition(&self) -> Relation {
        let newest_indexes = match self.leaves.last() {
            Some(leaf) => leaf.indexes.as_slice(),
            None => &[],
        };
        let mut unique_indexes = self.unique_indexes.clone();
        unique_indexes.retain(|index| newest_indexes.contains(index));

        Relation {
            // The bound is a placeholder. The switch decides the real range.
            bound: Some("FOR VALUES FROM (MINVALUE) TO (MAXVALUE)".into()),
            is_partitioned: self.is_partitioned,
            storage_parameters: self.storage_parameters.clone(),
            unique_indexes,
            ..Relation::default()
        }
    }
}

impl Membership {
    /// The statement that adds `table` to the publication, with the same column list and row
    /// filter. It does nothing if the table is a member already.
    pub(super) fn add_table_sql(&self, table: &QualifiedName) -> Sql {
        sql!(
            "do $body$ begin alter publication {name} add table {table}{columns_and_filter};
exception when duplicate_object then end $body$",
            name = self.publication,
            table,
            columns_and_filter = Sql::from_catalog(&self.columns_and_filter),
        )
    }
}

impl Definitions {
    pub(super) async fn read(session: &mut Session, table: &Parent) -> Result<Self> {
        session
            .describe(sql_file!("catalog/definitions"), table)
            .await
    }
}

/// Turns statements that a catalog query has built into [`Sql`].
pub(super) fn catalog_sql(definitions: &[String]) -> Vec<Sql> {
    definitions
        .iter()
        .map(|text| Sql::from_catalog(text))
        .collect()
}
