//! The guard of an inbox: installs it, closes past days, and opens them again.
//!
//! Invariant: messages from before `first_unfiltered` are in the filter, and no transaction can add one.

mod filter;
mod install;
mod writers;

use chrono::{DateTime, Utc};
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use uuid::Uuid;

use self::{
    install::{Constants, execute, filter_name, replace},
    writers::{remember_awaited, wait_for_writers},
};
use crate::{
    inbox::{InboxState, TableName},
    postgres::error::{Attempt, DbError},
};

/// Creates the guard, or brings its function up to date. Needs a transaction. Returns whether the inbox had no guard.
pub(crate) async fn install(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<bool, DbError> {
    prepare(connection, inbox).await?;
    let guarded: bool = sqlx::query_scalar(
        "select coalesce(bool_and(tgenabled in ('O', 'A') and tgfoid = to_regproc($2)), false) from pg_trigger
         where tgname = 'inboxd_guard' and tgrelid in (select relid from pg_partition_tree($1::regclass))",
    )
    .bind(inbox.to_string())
    .bind(inbox.derived("guard"))
    .fetch_one(&mut *connection)
    .await
    .attempt(|| format!("look for the guard of {inbox}"))?;
    if !guarded {
        execute(connection, "create the guard", inbox, trigger(inbox)).await?;
    }
    Ok(!guarded)
}

/// Creates everything but the trigger, or brings it up to date. The inbox itself need not exist. Needs a transaction.
pub(crate) async fn prepare(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    // The seed must stay the same as long as the filter exists, and differ between inboxes with the same messages.
    sqlx::query("insert into inboxd.inboxes (name, seed) values ($1, hashtextextended($1, 0)) on conflict do nothing")
        .bind(inbox.to_string())
        .execute(&mut *connection)
        .await
        .attempt(|| format!("remember {inbox}"))?;
    let sequence = format!("create sequence if not exists {}", inbox.derived("latest"));
    execute(connection, "create the sequence", inbox, sequence).await?;
    let number = Constants::read(connection, inbox).await?.filter;
    if filter::find(connection, &filter_name(inbox, number)).await? != filter::Place::Ours {
        // The new filter is empty, so nothing may rely on it.
        let number = filter::create(connection, inbox, number).await?;
        let statement =
            "update inboxd.inboxes set filter = $2, first_unfiltered = '-infinity', open_until = '-infinity'
            where name = $1";
        sqlx::query(statement)
            .bind(inbox.to_string())
            .bind(number)
            .execute(&mut *connection)
            .await
            .attempt(|| format!("remember the filter of {inbox}"))?;
    }
    replace(connection, inbox).await?;
    // With the right to execute it, a foreign table could run the function as its owner.
    let revoke = format!(
        "revoke execute on function {}() from public",
        inbox.derived("guard")
    );
    execute(connection, "protect the guard", inbox, revoke).await
}

/// Creates the trigger. It replaces one that is disabled, also on a single partition, and that of a table with another name.
pub(crate) fn trigger(inbox: &TableName) -> String {
    let guard = inbox.derived("guard");
    format!(
        "create or replace trigger inboxd_guard before insert on {inbox} for each row execute function {guard}()"
    )
}

/// Makes the guard search the days after today, if the table had messages there before it had a guard.
pub(crate) async fn find_later_messages(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    let latest: Option<DateTime<Utc>> = sqlx::query_scalar(AssertSqlSafe(format!(
        "select max(processed_at) from {inbox} where processed_at >= date_trunc('day', now(), 'UTC') + interval '1 day'
            and message_id <> 'ffffffff-ffff-ffff-ffff-ffffffffffff' -- every partition has it"
    )))
    .fetch_one(&mut *connection)
    .await
    .attempt(|| format!("look for later messages in {inbox}"))?;
    match latest {
        Some(latest) => search_until(connection, inbox, latest).await,
        None => Ok(()),
    }
}

/// Makes the guard search for messages up to `end`. Rows that are older than the guard may carry dates up to then.
pub(crate) async fn search_until(
    connection: &mut PgConnection,
    inbox: &TableName,
    end: DateTime<Utc>,
) -> Result<(), DbError> {
    sqlx::query("select setval($1::regclass, greatest(pg_sequence_last_value($1::regclass), $2))")
        .bind(inbox.derived("latest"))
        .bind(end.timestamp() / 86_400)
        .execute(connection)
        .await
        .attempt(|| format!("look for later messages in {inbox}"))?;
    Ok(())
}

/// Forgets what the guard knew, so that the next one searches every partition. Another table may have had the inbox's name.
pub(crate) async fn forget(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    sqlx::query(
        "update inboxd.inboxes set first_open = '-infinity', first_unfiltered = '-infinity', open_until = '-infinity',
            filtered = '{}' where name = $1",
    )
    .bind(inbox.to_string())
    .execute(connection)
    .await
    .attempt(|| format!("forget the old guard of {inbox}"))?;
    Ok(())
}

/// Changes the constants and the function together. Transactions that are open now may still use the older function.
async fn update(
    connection: &mut PgConnection,
    inbox: &TableName,
    assignments: &'static str,
    from: DateTime<Utc>,
) -> Result<(), DbError> {
    let attempt = || format!("change the guard of {inbox}");
    let mut transaction = connection.begin().await.attempt(attempt)?;
    let before = Constants::read(&mut transaction, inbox).await?;
    sqlx::query(AssertSqlSafe(format!(
        "update inboxd.inboxes set {assignments} where name = $1"
    )))
    .bind(inbox.to_string())
    .bind(from)
    .execute(&mut *transaction)
    .await
    .attempt(attempt)?;
    if Constants::read(&mut transaction, inbox).await? != before {
        remember_awaited(&mut transaction, inbox, None).await?;
        replace(&mut transaction, inbox).await?;
    }
    transaction.commit().await.attempt(attempt)
}

/// Lets the guard look at all partitions from an instant on, and accept messages there. This comes before a partition with
/// earlier messages is attached.
///
/// # Errors
/// If a statement fails, or if a transaction that uses the old function does not end.
pub(crate) async fn reopen(
    connection: &mut PgConnection,
    inbox: &TableName,
    from: DateTime<Utc>,
) -> Result<(), DbError> {
    let look = "first_unfiltered = least(first_unfiltered, $2), open_until = '-infinity'";
    update(connection, inbox, look, from).await?;
    wait_for_writers(connection, inbox).await?;
    update(
        connection,
        inbox,
        "first_open = least(first_open, $2)",
        from,
    )
    .await
}

/// Closes the days before an instant, and summarises all messages in them in a new filter.
///
/// # Errors
/// If a statement fails, or if a transaction that may still write to these days does not end.
pub(crate) async fn close_past(
    connection: &mut PgConnection,
    state: &InboxState,
    to: DateTime<Utc>,
) -> Result<(), DbError> {
    let inbox = &state.table;
    update(
        connection,
        inbox,
        "first_open = greatest(first_open, $2)",
        to,
    )
    .await?;
    wait_for_writers(connection, inbox).await?;
    // From here on, no transaction uses an older function, nor the filter of one.
    filter::drop_old(connection, inbox).await?;
    filter::build(connection, state, to).await
}

/// Tries to take the lock that every insert of this message takes.
pub(crate) async fn try_lock_message(
    connection: &mut PgConnection,
    inbox: &TableName,
    id: Uuid,
) -> Result<bool, sqlx::Error> {
    // An inbox that is partitioned by message_id has no guard, and no such lock.
    sqlx::query_scalar(
        "select coalesce(pg_try_advisory_xact_lock(uuid_hash_extended($1, seed)), true)
         from (select) as message left join inboxd.inboxes on name = $2",
    )
    .bind(id)
    .bind(inbox.to_string())
    .fetch_one(connection)
    .await
}
