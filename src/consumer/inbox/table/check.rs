//! Checks a broker consumer's columns against the table, before any message arrives.

use std::collections::BTreeSet;

use sqlx::{AssertSqlSafe, PgConnection};

use super::{Table, Target, column::Column};
use crate::consumer::{error::Error, inbox::NameColumn};

/// The column that stores the consumer's name, if the inbox has it in a key.
const DEFAULT_NAME_COLUMN: &str = "consumer";

impl Table {
    /// Fails unless a message can be inserted with these columns and with the consumer's name.
    /// Returns the column for that name, which is `name_column` or else the default.
    pub(in crate::consumer::inbox) async fn check_columns(
        &self,
        target: &Target,
        connection: &mut PgConnection,
        columns: BTreeSet<&str>,
        name_column: Option<&str>,
        name: &str,
    ) -> Result<Option<NameColumn>, Error> {
        let has_default = self
            .columns
            .get(DEFAULT_NAME_COLUMN)
            .is_some_and(Column::is_in_key);
        let name_column = name_column.or(has_default.then_some(DEFAULT_NAME_COLUMN));
        let insert = self.plan(target, columns.into_iter().chain(name_column).collect())?;
        let Some(name_column) = name_column else {
            return Ok(None);
        };

        let key_column = insert.key_column(name_column);
        if let Some(column) = key_column {
            // Otherwise every message would be rejected for a name that does not fit.
            column.check_fits(connection, name).await?;
        }
        Ok(Some(NameColumn {
            name: name_column.to_owned(),
            is_in_key: key_column.is_some(),
        }))
    }
}

impl Column {
    /// Fails if the column cannot store a value from the settings, such as the consumer's name. A
    /// value that is too long is `Misconfigured`. One of the wrong type gets the server's error.
    async fn check_fits(&self, connection: &mut PgConnection, value: &str) -> Result<(), Error> {
        // The cast below cannot check the length, because `type_name` has none.
        if let Some(max_length) = self.max_length
            && value.chars().count() > max_length
        {
            let reason = format!(
                "the value {value:?} is too long for the inbox column {:?}, whose maximum length \
                 in characters is {max_length}",
                self.name
            );
            return Err(Error::misconfigured(reason));
        }

        let cast = format!("select $1::{}", self.type_name);
        sqlx::query(AssertSqlSafe(cast))
            .bind(value)
            .persistent(false)
            .execute(connection)
            .await
            .map_err(Error::from_own_statement)?;
        Ok(())
    }
}
