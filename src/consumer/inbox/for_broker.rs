//! What a broker's consumer may ask of an [`Inbox`], in addition to [`Inbox::transact`] and
//! [`Inbox::report_split`].

use std::{collections::BTreeSet, time::Duration};

use sqlx::PgConnection;

use super::Inbox;
use crate::{
    consumer::{
        error::Error,
        metrics::Metrics,
        time_limit::{self, IDLE_SETTING, STATEMENT_SETTING},
    },
    name::QualifiedName,
};

/// The time limits that the server enforces in a consumer's transactions, in addition to those of
/// the inbox. `None` leaves a limit as it is.
#[derive(Default)]
pub(in crate::consumer) struct ServerLimits {
    /// The longest wait for a lock. A lower lock timeout of the inbox stays in effect.
    pub(in crate::consumer) lock: Option<Duration>,
    pub(in crate::consumer) statement: Option<Duration>,
    pub(in crate::consumer) idle_in_transaction: Option<Duration>,
}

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

    /// The statements that apply the inbox's settings and these limits to a transaction. Unlike
    /// those of a single transaction, they take no snapshot, so they can run before its message.
    pub(in crate::consumer) fn settings_sql(&self, limits: &ServerLimits) -> String {
        let mut sql = self.isolation_and_lock_sql(limits.lock.unwrap_or(Duration::MAX));
        if let Some(limit) = limits.statement {
            sql += &time_limit::setting_sql(STATEMENT_SETTING, limit);
        }
        if let Some(limit) = limits.idle_in_transaction {
            sql += &time_limit::setting_sql(IDLE_SETTING, limit);
        }
        sql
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
