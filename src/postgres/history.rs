//! What inboxd remembers between runs: the partitions it has seen, the runs, the pause, and the acts of people.

use chrono::{DateTime, TimeDelta, Utc};
use serde::Serialize;
use sqlx::{FromRow, PgConnection, types::Json};

use super::error::{Attempt, DbError};
use crate::{
    inbox::{InboxState, Partition, Place, Policy, TableName},
    plan::{expiry, is_retained},
};

/// Brings the memory of an inbox's partitions up to date, and with it how long each has been found expired.
///
/// A table that vanished is forgotten if a run removed it, and otherwise once its time is over. Until then it is missing.
pub(crate) async fn remember(
    connection: &mut PgConnection,
    state: &InboxState,
    policy: &Policy,
    now: DateTime<Utc>,
) -> Result<(), DbError> {
    let attempt = || format!("remember the partitions of {}", state.table);
    // Without our comment, a detached table is its owner's.
    let is_gone = |partition: &Partition| match partition.place {
        Place::Gone => true,
        Place::Detached => !partition.managed,
        Place::Attached | Place::Pending => false,
    };
    let is_over = |partition: &Partition| {
        let retained = partition
            .range
            .is_some_and(|range| is_retained(range, policy, now));
        is_gone(partition) && (partition.removing || !retained)
    };
    let (over, seen): (Vec<&Partition>, Vec<&Partition>) = state
        .partitions
        .iter()
        .filter(|partition| partition.range.is_some())
        .partition(|partition| is_over(partition));
    forget(connection, &state.table, &over)
        .await
        .attempt(attempt)?;
    let column = |read: fn(&Partition) -> Option<DateTime<Utc>>| {
        seen.iter().map(|&seen| read(seen)).collect::<Vec<_>>()
    };
    let expired_for =
        |partition: &&Partition| Some(seconds(expiry(partition, policy, now)?.lasted));
    let is_lost = |partition: &&Partition| {
        is_gone(partition) && partition.range.is_some_and(|range| range.ends_by(now))
    };
    sqlx::query(include_str!("../../sql/remember.sql"))
        .bind(state.table.to_string())
        .bind(
            seen.iter()
                .map(|partition| partition.table.as_str())
                .collect::<Vec<_>>(),
        )
        .bind(column(|partition| partition.range?.from))
        .bind(column(|partition| partition.range?.to))
        .bind(seen.iter().map(expired_for).collect::<Vec<_>>())
        .bind(seen.iter().map(is_lost).collect::<Vec<_>>())
        .bind(now)
        .bind(
            seen.iter()
                .map(|partition| partition.removing && !partition.is_attached())
                .collect::<Vec<_>>(),
        )
        .execute(connection)
        .await
        .attempt(attempt)?;
    Ok(())
}

/// Forgets the partitions of an inbox. What its guard knows stays.
pub(crate) async fn forget_partitions(
    connection: &mut PgConnection,
    inbox: &TableName,
) -> Result<(), DbError> {
    sqlx::query("delete from inboxd.partitions where inbox = $1")
        .bind(inbox.to_string())
        .execute(connection)
        .await
        .attempt(|| format!("forget the partitions of {inbox}"))?;
    Ok(())
}

async fn forget(
    connection: &mut PgConnection,
    inbox: &TableName,
    over: &[&Partition],
) -> Result<(), sqlx::Error> {
    if over.is_empty() {
        return Ok(());
    }
    sqlx::query("delete from inboxd.partitions where inbox = $1 and name = any($2)")
        .bind(inbox.to_string())
        .bind(
            over.iter()
                .map(|partition| partition.table.as_str())
                .collect::<Vec<_>>(),
        )
        .execute(connection)
        .await?;
    Ok(())
}

fn seconds(duration: TimeDelta) -> f64 {
    duration.as_seconds_f64()
}

/// A pause of the maintenance, ordered by an operator.
#[derive(Debug, Clone, PartialEq, Eq, FromRow, Serialize)]
pub(crate) struct Pause {
    /// When it ends by itself.
    pub(crate) until: DateTime<Utc>,
    /// Why it was ordered.
    pub(crate) reason: String,
}

/// Reads the pause; `None` if there is none or it is over.
pub(crate) async fn read_pause(connection: &mut PgConnection) -> Result<Option<Pause>, DbError> {
    sqlx::query_as("select until, reason from inboxd.pause where until > now()")
        .fetch_optional(connection)
        .await
        .attempt(|| "read the pause".into())
}

/// A run, as it is recorded.
#[derive(Debug, Clone, FromRow, Serialize)]
pub(crate) struct PastRun {
    /// Its number.
    pub(crate) id: i64,
    /// When it started, by the database's clock.
    pub(crate) started_at: DateTime<Utc>,
    /// When it ended. `None` while it works, and if its process was killed.
    pub(crate) finished_at: Option<DateTime<Utc>>,
    /// What it did: a list of steps, each with its outcome.
    #[sqlx(json)]
    pub(crate) steps: serde_json::Value,
    /// Why it ended before its steps.
    #[sqlx(json(nullable))]
    pub(crate) error: Option<DbError>,
}

/// Records the start of a run and returns its number. Runs that are older than 90 days are forgotten.
///
/// # Errors
/// If the control schema does not exist, or the statement fails.
pub(crate) async fn begin_run(connection: &mut PgConnection) -> Result<i64, DbError> {
    sqlx::query_scalar(
        "with old as (delete from inboxd.runs where started_at < now() - interval '90 days')
         insert into inboxd.runs default values returning id",
    )
    .fetch_one(connection)
    .await
    .attempt(|| "record the run".into())
    .map_err(DbError::or_init)
}

/// Records what a run did.
pub(crate) async fn finish_run(
    connection: &mut PgConnection,
    id: i64,
    steps: &impl Serialize,
    error: Option<&DbError>,
) -> Result<(), DbError> {
    sqlx::query("update inboxd.runs set finished_at = clock_timestamp(), steps = $2, error = $3 where id = $1")
        .bind(id)
        .bind(Json(steps))
        .bind(error.map(Json))
        .execute(connection)
        .await
        .attempt(|| "record the run".into())?;
    Ok(())
}

/// Reads one run, or the last that has finished if `id` is `None`.
pub(crate) async fn read_run(
    connection: &mut PgConnection,
    id: Option<i64>,
) -> Result<Option<PastRun>, DbError> {
    sqlx::query_as(
        "select id, started_at, finished_at, steps, error from inboxd.runs
         where id = $1 or ($1 is null and finished_at is not null) order by id desc limit 1",
    )
    .bind(id)
    .fetch_optional(connection)
    .await
    .attempt(|| "read the run".into())
}

/// Reads the latest runs before a number, newest first, without those that had nothing to do.
pub(crate) async fn read_runs(
    connection: &mut PgConnection,
    before: Option<i64>,
    limit: i64,
) -> Result<Vec<PastRun>, DbError> {
    sqlx::query_as(
        "select id, started_at, finished_at, steps, error from inboxd.runs
         where id < coalesce($1, 9223372036854775807) and (steps <> '[]' or error is not null or finished_at is null)
         order by id desc limit $2",
    )
    .bind(before)
    .bind(limit)
    .fetch_all(connection)
    .await
    .attempt(|| "read the runs".into())
}

/// An act of a person.
#[derive(Debug, Clone, FromRow, Serialize)]
pub(crate) struct PastAct {
    /// When it was done.
    pub(crate) at: DateTime<Utc>,
    /// A person or the name of a token.
    pub(crate) actor: String,
    /// What was done, such as `hold public.inbox 2026-12-21`.
    pub(crate) act: String,
    /// Why.
    pub(crate) reason: Option<String>,
}

/// Reads the latest acts, newest first.
pub(crate) async fn read_acts(
    connection: &mut PgConnection,
    limit: i64,
) -> Result<Vec<PastAct>, DbError> {
    sqlx::query_as("select at, actor, act, reason from inboxd.audit order by id desc limit $1")
        .bind(limit)
        .fetch_all(connection)
        .await
        .attempt(|| "read the audit".into())
}
