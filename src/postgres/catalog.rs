//! Reads the state of the inboxes: one query for all of them.

use chrono::{DateTime, TimeDelta, Utc};
use serde::Deserialize;
use sqlx::{FromRow, PgConnection, types::Json};

use super::error::{Attempt, DbError};
use crate::inbox::{
    Defects, Expiry, GuardState, InboxState, Parent, Partition, PartitionBy, Place, Policy, Range,
    TableName,
};

#[derive(FromRow)]
struct InboxRow {
    parent: Option<Json<Parent>>,
    partitions: Json<Vec<PartitionRow>>,
    first_open: Option<DateTime<Utc>>,
    first_unfiltered: Option<DateTime<Utc>>,
}

#[derive(Deserialize)]
struct PartitionRow {
    table: String,
    name: String,
    bound: Option<String>,
    lower_bound: Option<DateTime<Utc>>,
    upper_bound: Option<DateTime<Utc>>,
    place: Place,
    managed: bool,
    rows: i64,
    bytes: i64,
    inserted: i64,
    defects: Defects,
    expired_for: Option<f64>,
    expired_seen: Option<DateTime<Utc>>,
    nested: bool,
    filtered: bool,
    removing: bool,
    lost: bool,
    hold: Option<String>,
}

/// Reads the state of each policy's inbox, in the order of the policies.
///
/// # Errors
/// If the control schema does not exist, or the server does not answer.
pub(crate) async fn read_inboxes(
    connection: &mut PgConnection,
    policies: &[Policy],
) -> Result<Vec<InboxState>, DbError> {
    let schemas: Vec<&str> = policies
        .iter()
        .map(|policy| policy.table.schema())
        .collect();
    let tables: Vec<&str> = policies.iter().map(|policy| policy.table.table()).collect();
    let rows: Vec<InboxRow> = sqlx::query_as(include_str!("../../sql/catalog.sql"))
        // Planned without knowing the number of inboxes, it takes twice as long.
        .persistent(false)
        .bind(schemas)
        .bind(tables)
        .fetch_all(connection)
        .await
        .attempt(|| "read the catalog".into())
        .map_err(DbError::or_init)?;
    Ok(policies
        .iter()
        .zip(rows)
        .map(|(policy, row)| state(policy, row))
        .collect())
}

fn state(policy: &Policy, row: InboxRow) -> InboxState {
    let mut partitions: Vec<Partition> = row
        .partitions
        .0
        .into_iter()
        .map(|row| partition(row, policy.partition_by))
        .collect();
    partitions.sort_by_key(|partition| {
        (
            partition.range.map(|range| range.from),
            partition.name.clone(),
        )
    });
    InboxState {
        table: policy.table.clone(),
        parent: row.parent.map(|parent| parent.0),
        partitions,
        guard: GuardState {
            first_open: row.first_open,
            first_unfiltered: row.first_unfiltered,
        },
    }
}

fn partition(row: PartitionRow, partition_by: PartitionBy) -> Partition {
    let remembered = Range {
        from: row.lower_bound,
        to: row.upper_bound,
    };
    let expired_for = row
        .expired_for
        .map(|seconds| TimeDelta::milliseconds((seconds * 1000.0) as i64));
    Partition {
        range: row
            .bound
            .map_or(Some(remembered), |bound| Range::parse(&bound, partition_by)),
        table: row.table,
        name: row.name,
        place: row.place,
        managed: row.managed,
        rows: row.rows,
        bytes: row.bytes,
        inserted: row.inserted,
        defects: row.defects,
        expiry: expired_for
            .zip(row.expired_seen)
            .map(|(lasted, seen)| Expiry { lasted, seen }),
        nested: row.nested,
        filtered: row.filtered,
        removing: row.removing,
        lost: row.lost,
        hold: row.hold,
    }
}

/// The database's clock.
pub(crate) async fn now(connection: &mut PgConnection) -> Result<DateTime<Utc>, DbError> {
    sqlx::query_scalar("select clock_timestamp()")
        .fetch_one(connection)
        .await
        .attempt(|| "read the clock".into())
}

/// Adds the blocking sessions to an error, if they still exist.
pub(crate) async fn name_blockers(
    connection: &mut PgConnection,
    inbox: &TableName,
    error: DbError,
) -> DbError {
    let blockers: Vec<String> = sqlx::query_scalar(include_str!("../../sql/blockers.sql"))
        .bind(inbox.to_string())
        .fetch_all(connection)
        .await
        .unwrap_or_default();
    if blockers.is_empty() {
        return error;
    }
    DbError {
        detail: Some(blockers.join("; ")),
        ..error
    }
}
