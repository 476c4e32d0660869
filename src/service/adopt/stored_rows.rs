//! The checks before an adoption that read the table's rows. All others read only the catalog.

use super::report::Finding;
use crate::service::{
    error::Result,
    inbox::{Identifier, Parent},
    postgres::{Role, Session, scan_limit, sql, sql_file},
};

/// The number of ids that are checked. That is all of them in a table that an adoption partitions.
const SAMPLE_ROWS: i64 = 100_000;

pub(super) async fn has_rows(session: &mut Session, table: &Parent) -> Result<bool> {
    let query = sql!(
        "select to_json(exists (select 1 from {table}))",
        table = table.name
    );
    // A table that a `delete` has emptied is read to its end.
    scan_limit::fetch_json(session, table, query).await
}

/// Asks for a retention if the table has rows, so that no default deletes them. Call it only if the
/// operator has given none.
pub(super) async fn check_retention(
    session: &mut Session,
    table: &Parent,
) -> Result<Option<Finding>> {
    if !has_rows(session, table).await? {
        return Ok(None);
    }
    Ok(Some(Finding::change(
        "the table has rows, and no retention period was specified",
        "Add --retention, such as `--retention 30d`, with a period that is longer than your \
         longest redelivery or replay. Rows that are older than this period will be removed. If \
         the table holds unfinished work, also add --keep-while",
    )))
}

/// Returns a refusal if a sampled id is not a UUIDv7, or has a time after tomorrow.
pub(super) async fn check_uuidv7_ids(
    session: &mut Session,
    table: &Parent,
    id: &Identifier,
) -> Result<Option<Finding>> {
    let query = sql!(
        sql_file!("adopt/has_other_ids"),
        table = table.name,
        id,
        rows = SAMPLE_ROWS,
    );
    let has_other_ids: bool = session
        .fetch_value(&Role::owner(&table.owner), query)
        .await?;
    if !has_other_ids {
        return Ok(None);
    }
    Ok(Some(Finding::refusal(
        format!(
            "the column {id} has values that are not UUIDv7 ids, or whose timestamps are in the \
             future"
        ),
        "inboxd cannot assign these values to daily partitions. Adopt an ordinary table without \
         --partition-by instead",
    )))
}

/// Returns a refusal if the table's default partition has rows. They would block the creation of
/// the partitions in which they belong.
pub(super) async fn check_default_partition(
    session: &mut Session,
    table: &Parent,
) -> Result<Option<Finding>> {
    let Some(default) = table.default_partition() else {
        return Ok(None);
    };
    let name = &default.name;
    let query = sql!("select to_json(exists (select 1 from {name}))", name);
    let has_rows: bool = scan_limit::fetch_json(session, table, query).await?;
    Ok(has_rows.then(|| {
        Finding::refusal(
            format!("the default partition {name} has rows"),
            "In one transaction, detach it, create partitions for the ranges of its rows, and \
             insert those rows into the table again",
        )
    }))
}
