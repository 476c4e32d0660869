//! The transactions that may still use an older guard. What follows a change of the guard waits for them.

use std::time::Duration;

use sqlx::PgConnection;
use tokio::time::{Instant, sleep};

use crate::{
    inbox::TableName,
    postgres::error::{Attempt, DbError},
};

/// How long a run waits for the transactions that may still use an older guard. The next run goes on waiting for the same ones.
const PATIENCE: Duration = Duration::from_secs(5);

/// Waits until every transaction has ended that may use an older function.
///
/// They are remembered, so that a later run does not wait for those that began after the change.
pub(super) async fn wait_for_writers(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    let attempt = || format!("change the guard of {inbox}");
    let known: Option<Vec<String>> =
        sqlx::query_scalar("select awaited from inboxd.inboxes where name = $1")
            .bind(inbox.to_string())
            .fetch_one(&mut *connection)
            .await
            .attempt(attempt)?;
    let mut awaited = match known {
        Some(awaited) => awaited,
        None => {
            let awaited = writers(connection, inbox, false).await?;
            remember_awaited(connection, inbox, Some(&awaited)).await?;
            awaited
        }
    };
    let deadline = Instant::now() + PATIENCE;
    // `prepare transaction` changes the number of a transaction, so a second pass finds the prepared ones.
    for only_prepared in [false, true] {
        if only_prepared {
            awaited = writers(connection, inbox, true).await?;
        }
        while !awaited.is_empty() {
            let present = writers(connection, inbox, false).await?;
            awaited.retain(|writer| present.contains(writer));
            if Instant::now() > deadline {
                return Err(DbError {
                    attempt: attempt(),
                    message: "a transaction that inserted messages is still open".into(),
                    detail: None,
                    hint: Some("The next run tries again".into()),
                    sqlstate: Some("55P03".into()),
                });
            }
            sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(())
}

async fn writers(
    connection: &mut PgConnection,
    inbox: &TableName,
    only_prepared: bool,
) -> Result<Vec<String>, DbError> {
    sqlx::query_scalar(include_str!("../../../sql/writers.sql"))
        .bind(inbox.to_string())
        .bind(only_prepared)
        .fetch_all(connection)
        .await
        .attempt(|| format!("look for transactions that write to {inbox}"))
}

pub(super) async fn remember_awaited(
    connection: &mut PgConnection,
    inbox: &TableName,
    awaited: Option<&[String]>,
) -> Result<(), DbError> {
    sqlx::query("update inboxd.inboxes set awaited = $2 where name = $1")
        .bind(inbox.to_string())
        .bind(awaited)
        .execute(connection)
        .await
        .attempt(|| format!("remember who uses the older guard of {inbox}"))?;
    Ok(())
}
