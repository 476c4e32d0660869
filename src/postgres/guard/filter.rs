//! The filter of an inbox: a table with four bytes for each message of its closed days (`sql/filter.sql`).
//!
//! A filter never changes. A new one replaces it, and it is dropped once no transaction uses it. Usually the new one is a copy with
//! the messages of the days that were closed since.

use chrono::{DateTime, TimeDelta, Utc};
use sqlx::{AssertSqlSafe, Connection, PgConnection};

use super::install::{Constants, execute, filter_name, replace};
use crate::{
    inbox::{InboxState, TableName, quote},
    postgres::{
        ddl::MARKER,
        error::{Attempt, DbError, ErrorKind},
    },
};

/// Messages for each bucket of a filter that is built from scratch: between this and half of it.
const BUCKET_SIZE: i64 = 128;

/// A copy with more messages for each bucket is not made. Building from scratch drops the messages of removed days.
const FULL_BUCKET_SIZE: i64 = BUCKET_SIZE * 3 / 2;

/// What is found under the name of a filter.
#[derive(PartialEq)]
pub(super) enum Place {
    Free,
    Ours,
    /// A table of somebody else.
    Taken,
}

pub(super) async fn find(connection: &mut PgConnection, name: &str) -> Result<Place, DbError> {
    let comment: Option<Option<String>> = sqlx::query_scalar(
        "select obj_description(oid, 'pg_class') from pg_class where oid = to_regclass($1)",
    )
    .bind(name)
    .fetch_optional(connection)
    .await
    .attempt(|| format!("look for {name}"))?;
    Ok(match comment {
        None => Place::Free,
        Some(comment) if comment.as_deref() == Some(MARKER) => Place::Ours,
        Some(_) => Place::Taken,
    })
}

/// Creates an empty filter with the first free number from `number` on, and returns the number.
pub(super) async fn create(
    connection: &mut PgConnection,
    inbox: &TableName,
    mut number: i32,
) -> Result<i32, DbError> {
    while find(connection, &filter_name(inbox, number)).await? != Place::Free {
        number += 1;
    }
    let name = filter_name(inbox, number);
    let statements = format!(
        "create table {name} (bucket bigint not null, fingerprints bytea not null);
         alter table {name} alter fingerprints set storage plain;
         comment on table {name} is '{MARKER}'"
    );
    execute(connection, "create the filter", inbox, statements).await?;
    Ok(number)
}

/// Whether the last filter is whole, and has room for the messages since.
async fn has_room(
    connection: &mut PgConnection,
    inbox: &TableName,
    last: &Constants,
    to: DateTime<Utc>,
) -> Result<bool, DbError> {
    let name = filter_name(inbox, last.filter);
    if find(connection, &name).await? != Place::Ours {
        return Ok(false);
    }
    let query = format!(
        "select count(*) = $1 and sum(octet_length(fingerprints)) / 4
             + (select count(*) from {inbox} where processed_at >= $2::timestamptz and processed_at < $3) <= $1 * $4
         from {name}"
    );
    sqlx::query_scalar(AssertSqlSafe(query))
        .bind(last.buckets)
        .bind(&last.first_unfiltered)
        .bind(to)
        .bind(FULL_BUCKET_SIZE)
        .fetch_one(connection)
        .await
        .attempt(|| format!("read the last filter of {inbox}"))
}

/// How many buckets a filter for all messages before an instant needs.
async fn count_buckets(
    connection: &mut PgConnection,
    inbox: &TableName,
    to: DateTime<Utc>,
) -> Result<i64, DbError> {
    let query = format!("select count(*) from {inbox} where processed_at < $1");
    let messages: i64 = sqlx::query_scalar(AssertSqlSafe(query))
        .bind(to)
        .fetch_one(connection)
        .await
        .attempt(|| format!("count the messages of {inbox}"))?;
    Ok((messages / BUCKET_SIZE + 1)
        .unsigned_abs()
        .next_power_of_two()
        .cast_signed())
}

/// Builds the filter for all messages before an instant. Nothing may add one any more.
pub(super) async fn build(
    connection: &mut PgConnection,
    state: &InboxState,
    to: DateTime<Utc>,
) -> Result<(), DbError> {
    let inbox = &state.table;
    let attempt = || format!("filter the past messages of {inbox}");
    let mut transaction = connection.begin().await.attempt(attempt)?;
    execute(
        &mut transaction,
        "prepare the filter",
        inbox,
        "set local statement_timeout = '15min'".into(),
    )
    .await?;
    let last = Constants::read(&mut transaction, inbox).await?;
    let number = create(&mut transaction, inbox, last.filter + 1).await?;
    if let Some(parent) = &state.parent {
        let owner = format!(
            "alter table {} owner to {}",
            filter_name(inbox, number),
            quote(&parent.owner)
        );
        execute(
            &mut transaction,
            "set the owner of the filter",
            inbox,
            owner,
        )
        .await?;
    }
    let (attachments, complete): (Vec<String>, bool) =
        sqlx::query_as(include_str!("../../../sql/attachments.sql"))
            .bind(inbox.to_string())
            .fetch_one(&mut *transaction)
            .await
            .attempt(attempt)?;
    let (base, filled_to, buckets) =
        if complete && has_room(&mut transaction, inbox, &last, to).await? {
            (last.filter, last.first_unfiltered, last.buckets)
        } else {
            (
                number,
                "-infinity".into(),
                count_buckets(&mut transaction, inbox, to).await?,
            ) // The new filter itself is empty.
        };
    // The open day needs no look into other partitions if one partition holds all of it.
    let end = to + TimeDelta::days(1);
    let whole = state
        .attached()
        .filter(|partition| !partition.nested)
        .filter_map(|partition| partition.range)
        .any(|range| {
            range.from.is_none_or(|from| from <= to) && range.to.is_none_or(|upper| end <= upper)
        });
    sqlx::query(
        "update inboxd.inboxes
         set filtered = $2, first_unfiltered = $3, open_until = coalesce($4, '-infinity'), filter = $5, buckets = $6
         where name = $1",
    )
    .bind(inbox.to_string())
    .bind(attachments)
    .bind(to)
    .bind(whole.then_some(end))
    .bind(number)
    .bind(buckets)
    .execute(&mut *transaction)
    .await
    .attempt(attempt)?;
    let constants = Constants::read(&mut transaction, inbox).await?;
    let fill = constants
        .render(include_str!("../../../sql/filter.sql"), inbox)
        .replace("{base}", &filter_name(inbox, base))
        .replace("{filled_to}", &filled_to);
    execute(&mut transaction, "fill the filter", inbox, fill).await?;
    replace(&mut transaction, inbox).await?;
    transaction.commit().await.attempt(attempt)
}

/// Drops the filters before the current one. One that is in use, for example by a dump, stays until the next time.
pub(super) async fn drop_old(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    let current = Constants::read(connection, inbox).await?.filter;
    for number in (current - 7).max(0)..current {
        let name = filter_name(inbox, number);
        if find(connection, &name).await? != Place::Ours {
            continue;
        }
        match execute(
            connection,
            "drop an old filter",
            inbox,
            format!("drop table {name}"),
        )
        .await
        {
            Err(error) if error.kind() != ErrorKind::Busy => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
