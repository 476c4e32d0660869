//! The operators' commands: hold, pause, forget. Each is in the audit log with its actor and reason.

use chrono::{DateTime, Utc};
use serde::Serialize;
use sqlx::{Connection, FromRow, PgConnection};
use uuid::Uuid;

use crate::{
    inbox::{Day, TableName},
    postgres::{Attempt, DbError, guard},
};

/// Who acts, and why.
#[derive(Debug, Clone)]
pub(crate) struct Act<'a> {
    /// A person or the name of a token.
    pub(crate) actor: &'a str,
    /// The reason.
    pub(crate) reason: &'a str,
}

/// What an act came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Done {
    /// It is done.
    Yes,
    /// There is nothing of that name.
    NotFound,
    /// A transaction is processing this message now.
    InProgress,
}

/// Keeps the partitions of a day until [`release_hold`].
pub(crate) async fn hold(
    connection: &mut PgConnection,
    inbox: &TableName,
    day: Day,
    act: &Act<'_>,
) -> Result<Done, DbError> {
    let statement = "update inboxd.partitions set hold_reason = $4 where inbox = $1 and coalesce(lower_bound, '-infinity') < $3 and coalesce(upper_bound, 'infinity') > $2";
    change_day(connection, "hold", statement, inbox, day, act).await
}

/// Lets the partitions of a day go again.
pub(crate) async fn release_hold(
    connection: &mut PgConnection,
    inbox: &TableName,
    day: Day,
    act: &Act<'_>,
) -> Result<Done, DbError> {
    let statement = "update inboxd.partitions set hold_reason = null, expired_for = null
        where inbox = $1 and coalesce(lower_bound, '-infinity') < $3 and coalesce(upper_bound, 'infinity') > $2 and hold_reason is not null and $4 is not null";
    change_day(connection, "release hold", statement, inbox, day, act).await
}

/// Accepts that the messages of a day are lost: redeliveries of them are processed again.
pub(crate) async fn acknowledge(
    connection: &mut PgConnection,
    inbox: &TableName,
    day: Day,
    act: &Act<'_>,
) -> Result<Done, DbError> {
    let statement = "delete from inboxd.partitions
        where inbox = $1 and coalesce(lower_bound, '-infinity') < $3 and coalesce(upper_bound, 'infinity') > $2 and lost and $4 is not null";
    change_day(connection, "acknowledge", statement, inbox, day, act).await
}

/// Binds the inbox, the day's start and end, and the reason as $1 to $4. A statement without a use for the reason names it anyway.
async fn change_day(
    connection: &mut PgConnection,
    name: &str,
    statement: &'static str,
    inbox: &TableName,
    day: Day,
    act: &Act<'_>,
) -> Result<Done, DbError> {
    let what = format!("{name} {inbox} {day}");
    let attempt = || what.clone();
    let mut transaction = connection.begin().await.attempt(attempt)?;
    let changed = sqlx::query(statement)
        .bind(inbox.to_string())
        .bind(day.start())
        .bind(day.end())
        .bind(act.reason)
        .execute(&mut *transaction)
        .await
        .attempt(attempt)?;
    if changed.rows_affected() == 0 {
        return Ok(Done::NotFound);
    }
    audit(&mut transaction, &what, act).await?;
    transaction.commit().await.attempt(attempt)?;
    Ok(Done::Yes)
}

/// Pauses the maintenance of all inboxes. Inserts go on.
pub(crate) async fn pause(
    connection: &mut PgConnection,
    until: DateTime<Utc>,
    act: &Act<'_>,
) -> Result<(), DbError> {
    let attempt = || "pause maintenance".to_owned();
    let mut transaction = connection.begin().await.attempt(attempt)?;
    sqlx::query(
        "insert into inboxd.pause (until, reason) values ($1, $2)
         on conflict (only_row) do update set until = excluded.until, reason = excluded.reason",
    )
    .bind(until)
    .bind(act.reason)
    .execute(&mut *transaction)
    .await
    .attempt(attempt)?;
    audit(&mut transaction, &format!("pause until {until}"), act).await?;
    transaction.commit().await.attempt(attempt)
}

/// Ends a pause.
pub(crate) async fn resume(connection: &mut PgConnection, act: &Act<'_>) -> Result<Done, DbError> {
    let attempt = || "resume maintenance".to_owned();
    let mut transaction = connection.begin().await.attempt(attempt)?;
    let deleted = sqlx::query("delete from inboxd.pause")
        .execute(&mut *transaction)
        .await
        .attempt(attempt)?;
    if deleted.rows_affected() == 0 {
        return Ok(Done::NotFound);
    }
    audit(&mut transaction, "resume", act).await?;
    transaction.commit().await.attempt(attempt)?;
    Ok(Done::Yes)
}

/// A message that the inbox remembers.
#[derive(Debug, Clone, PartialEq, Eq, FromRow, Serialize)]
pub(crate) struct RememberedMessage {
    /// When its row was inserted.
    pub(crate) processed_at: DateTime<Utc>,
    /// Its topic.
    pub(crate) topic: String,
    /// The partition that holds it.
    pub(crate) partition: String,
}

/// Looks a message up; `None` if the inbox does not remember it.
pub(crate) async fn find_message(
    connection: &mut PgConnection,
    inbox: &TableName,
    id: Uuid,
) -> Result<Option<RememberedMessage>, DbError> {
    let query = format!(
        "select processed_at, topic, tableoid::regclass::text as partition from {inbox} where message_id = $1"
    );
    sqlx::query_as(sqlx::AssertSqlSafe(query))
        .bind(id)
        .fetch_optional(connection)
        .await
        .attempt(|| format!("look up message {id}"))
}

/// Forgets a message, so that its next delivery is processed again.
pub(crate) async fn forget_message(
    connection: &mut PgConnection,
    inbox: &TableName,
    id: Uuid,
    act: &Act<'_>,
) -> Result<Done, DbError> {
    let attempt = || format!("forget message {id}");
    let mut transaction = connection.begin().await.attempt(attempt)?;
    // Without its lock, a redelivery that is being processed now would be lost with the row.
    if !guard::try_lock_message(&mut transaction, inbox, id)
        .await
        .attempt(attempt)?
    {
        return Ok(Done::InProgress);
    }
    let deleted = sqlx::query(sqlx::AssertSqlSafe(format!(
        "delete from {inbox} where message_id = $1"
    )))
    .bind(id)
    .execute(&mut *transaction)
    .await
    .attempt(attempt)?;
    if deleted.rows_affected() == 0 {
        return Ok(Done::NotFound);
    }
    audit(&mut transaction, &format!("forget {inbox} {id}"), act).await?;
    transaction.commit().await.attempt(attempt)?;
    Ok(Done::Yes)
}

async fn audit(connection: &mut PgConnection, what: &str, act: &Act<'_>) -> Result<(), DbError> {
    sqlx::query("insert into inboxd.audit (actor, act, reason) values ($1, $2, $3)")
        .bind(act.actor)
        .bind(what)
        .bind(act.reason)
        .execute(connection)
        .await
        .attempt(|| format!("record: {what}"))?;
    Ok(())
}
