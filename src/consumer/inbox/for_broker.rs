//! What a broker's consumer may ask of an [`Inbox`], in addition to [`Inbox::transact`],
//! [`Inbox::report_split`] and [`Inbox::begin`].

use std::collections::BTreeSet;

use sqlx::PgConnection;

use super::Inbox;
use crate::{
    consumer::{error::Error, metrics::Metrics},
    name::QualifiedName,
};

/// The column in which an inbox stores the consumer's name.
pub(in crate::consumer) struct NameColumn {
    pub(in crate::consumer) name: String,
    pub(in crate::consumer) is_in_key: bool,
}

impl Inbox {
    pub(in crate::consumer) fn name(&self) -> &QualifiedName {
        &self.target.name
    }

    pub(in crate::consumer) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Reads the table again, and fails unless a message can be inserted with these columns and
    /// with the consumer's name. Returns the column for that name, if there is one.
    pub(in crate::consumer) async fn check_columns(
        &self,
        connection: &mut PgConnection,
        columns: BTreeSet<&str>,
        name_column: Option<&str>,
        name: &str,
    ) -> Result<Option<NameColumn>, Error> {
        let table = self.read_table(connection).await?;
        table
            .check_columns(&self.target, connection, columns, name_column, name)
            .await
    }
}
