//! The guard's functions in the database: `sql/guard.sql` with the constants of an inbox.

use sqlx::{AssertSqlSafe, FromRow, PgConnection};

use crate::{
    inbox::TableName,
    postgres::error::{Attempt, DbError},
};

/// The row of `inboxd.inboxes`, as SQL text.
#[derive(FromRow, PartialEq)]
pub(super) struct Constants {
    first_open: String,
    pub(super) first_unfiltered: String,
    open_until: String,
    open_day: i64,
    pub(super) filter: i32,
    pub(super) buckets: i64,
    seed: i64,
}

impl Constants {
    pub(super) async fn read(
        connection: &mut PgConnection,
        inbox: &TableName,
    ) -> Result<Self, DbError> {
        sqlx::query_as(
            "select first_open::text, first_unfiltered::text, open_until::text, filter, buckets, seed,
                case when isfinite(first_unfiltered) then (extract(epoch from first_unfiltered) / 86400)::bigint else -1 end as open_day
             from inboxd.inboxes where name = $1",
        )
        .bind(inbox.to_string())
        .fetch_one(connection)
        .await
        .attempt(|| format!("read the guard's constants of {inbox}"))
    }

    pub(super) fn render(&self, sql: &str, inbox: &TableName) -> String {
        sql.replace("{inbox}", &inbox.to_string())
            .replace("{guard}", &inbox.derived("guard"))
            .replace("{latest}", &inbox.derived("latest").replace('\'', "''"))
            .replace("{filter}", &filter_name(inbox, self.filter))
            .replace("{seed}", &self.seed.to_string())
            .replace("{last_bucket}", &(self.buckets - 1).to_string())
            .replace("{first_open}", &self.first_open)
            .replace("{first_unfiltered}", &self.first_unfiltered)
            .replace("{open_until}", &self.open_until)
            .replace("{open_day}", &self.open_day.to_string())
    }
}

pub(super) async fn execute(
    connection: &mut PgConnection,
    what: &str,
    inbox: &TableName,
    sql: String,
) -> Result<(), DbError> {
    sqlx::raw_sql(AssertSqlSafe(sql))
        .execute(connection)
        .await
        .attempt(|| format!("{what} of {inbox}"))?;
    Ok(())
}

/// The name of a filter.
pub(super) fn filter_name(inbox: &TableName, number: i32) -> String {
    inbox.derived(&format!("filter_{number}"))
}

/// Puts the constants into the guard's function. Transactions that have inserted before may go on with the old one.
pub(super) async fn replace(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    let function = Constants::read(connection, inbox)
        .await?
        .render(include_str!("../../../sql/guard.sql"), inbox);
    execute(connection, "replace the guard", inbox, function).await
}
