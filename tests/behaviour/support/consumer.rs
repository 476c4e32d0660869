//! A consumer in plain SQL whose work can be counted: it adds one row to the table `work` for each
//! new message.

use sqlx::{Connection, PgConnection};
use uuid::Uuid;

use super::Database;

/// How a consumer learns that a message is a duplicate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    /// `on conflict do nothing` inserts no row.
    Skip,
    /// A plain insert fails with a unique violation.
    Catch,
    /// One insert of many messages returns the new ones.
    Batch,
}

impl Style {
    pub(crate) const ALL: [Self; 3] = [Self::Skip, Self::Catch, Self::Batch];
}

pub(crate) const ISOLATION_LEVELS: [&str; 3] =
    ["read committed", "repeatable read", "serializable"];

/// Creates the table `work`, which has no key of its own, so that a message that is processed twice
/// shows.
pub(crate) async fn create_work(database: &Database) {
    let work = "create table work (
        number bigserial, message_id uuid not null, at timestamptz default clock_timestamp())";
    database.execute(work).await;
}

/// Inserts the messages and works on the new ones, in the caller's transaction. Returns the new
/// ones.
pub(crate) async fn process(
    transaction: &mut PgConnection,
    style: Style,
    ids: &[Uuid],
) -> sqlx::Result<Vec<Uuid>> {
    let mut new = Vec::new();
    match style {
        Style::Skip => {
            for id in ids {
                let insert = "insert into inbox (message_id, topic) values ($1, 'orders')
                              on conflict do nothing";
                let result = sqlx::query(insert)
                    .bind(id)
                    .execute(&mut *transaction)
                    .await?;
                new.extend((result.rows_affected() == 1).then_some(*id));
            }
        }
        Style::Catch => {
            for id in ids {
                let mut savepoint = transaction.begin().await?;
                let insert = "insert into inbox (message_id, topic) values ($1, 'orders')";
                match sqlx::query(insert).bind(id).execute(&mut *savepoint).await {
                    Ok(_) => {
                        savepoint.commit().await?;
                        new.push(*id);
                    }
                    Err(error) if code(&error) == "23505" => savepoint.rollback().await?,
                    Err(error) => return Err(error),
                }
            }
        }
        Style::Batch => {
            let insert = "insert into inbox (message_id, topic)
                          select unnest($1::uuid[]), 'orders' order by 1
                          on conflict do nothing returning message_id::uuid";
            new = sqlx::query_scalar(insert)
                .bind(ids)
                .fetch_all(&mut *transaction)
                .await?;
        }
    }
    let work = "insert into work (message_id) select unnest($1::uuid[])";
    sqlx::query(work).bind(&new).execute(transaction).await?;
    Ok(new)
}

/// The SQLSTATE of an error, or an empty text if the server did not send one.
pub(crate) fn code(error: &sqlx::Error) -> String {
    let code = error.as_database_error().and_then(|error| error.code());
    code.map(Into::into).unwrap_or_default()
}
