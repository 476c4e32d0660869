//! Makes the last step of an adoption or an undo apply to the table as it is.
//!
//! Each attempt reads a [`Baseline`], then plans its statements, and compares the table with the
//! baseline once it has its locks. A difference fails the attempt like a lock timeout, so the next
//! one is planned for the changed table.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::service::{
    error::Result,
    inbox::QualifiedName,
    postgres::{Session, Sql, catalog, sql, sql_file},
};

/// The statements that fail if the table has changed. The default has none, as a dry run needs,
/// because they work only in the session that has read the baseline.
#[derive(Default)]
pub(super) struct Baseline {
    /// Compares the table's definition, which a migration cannot change after the first lock. It
    /// must precede the step's own DDL, on which an event trigger may grant privileges.
    pub(super) after_first_lock: Vec<Sql>,
    /// Compares the objects that use the table. The first lock does not keep a new view out.
    pub(super) after_exclusive_lock: Vec<Sql>,
}

impl Baseline {
    /// Must be called before any other fact for the step is read.
    pub(super) async fn read(session: &mut Session, table: &QualifiedName) -> Result<Self> {
        let oid = catalog::table(session, table).await?.oid;
        let dependents = Comparison::new(oid, sql_file!("catalog/dependents"));
        Ok(Self {
            after_exclusive_lock: vec![dependents.require_unchanged_sql(session).await?],
            after_first_lock: vec![
                Comparison::of_description(oid)
                    .require_unchanged_sql(session)
                    .await?,
            ],
        })
    }
}

/// Compares the rows of a catalog query about a table with expected ones, within a transaction.
pub(super) struct Comparison {
    /// The table's oid. The login role may not be allowed to look up its name.
    table: u32,
    query: Sql,
}

#[derive(Deserialize)]
struct Rows {
    parts: Value,
}

impl Comparison {
    pub(super) fn of_description(table: u32) -> Self {
        Self::new(table, sql_file!("catalog/description"))
    }

    fn new(table: u32, file: &'static str) -> Self {
        let query = sql!(
            "select coalesce(json_agg(part), '[]') as parts from ({file}\n) as part",
            file = Sql::fixed(file)
        );
        Self { table, query }
    }

    /// Reads the rows, and returns a statement that fails with a busy error once they differ.
    async fn require_unchanged_sql(&self, session: &mut Session) -> Result<Sql> {
        let input = [("table", self.table.to_string())];
        let rows: Rows = session.read_prepared(self.query.clone(), &input).await?;
        self.require_sql(session, &rows.parts, sql!("serialization_failure"))
            .await
    }

    /// Returns a statement that raises the PL/pgSQL `condition` unless the rows are as expected.
    pub(super) async fn require_sql(
        &self,
        session: &mut Session,
        expected: &impl Serialize,
        condition: Sql,
    ) -> Result<Sql> {
        let prepared = session.prepare(self.query.clone()).await?;
        Ok(sql!(
            sql_file!("adopt/compare"),
            table = self.table.to_string(),
            query = prepared.as_literal(),
            expected = Sql::json(expected),
            condition,
        ))
    }
}
