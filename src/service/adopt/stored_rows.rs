//! The checks before an adoption that read the table's rows. All others read only the catalog.

use super::report::Finding;
use crate::service::{
    error::Result,
    health::advice_on_sequence,
    inbox::{Identifier, Key, Parent},
    postgres::{
        Role, Session,
        catalog::{self, Search},
        scan_limit, sql, sql_file,
    },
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

/// Refuses each sequence that is about to repeat stored ids. The original table and the result of
/// an undo have a unique key on them, and `on conflict do nothing` hides its violations.
pub(super) async fn check_sequences(
    session: &mut Session,
    table: &Parent,
    key: &Key,
) -> Result<Vec<Finding>> {
    const CONSEQUENCE: &str = "A new message with such an id could be skipped as if it were a \
                               duplicate";

    let mut findings = Vec::new();
    for sequence in &table.indexed_sequences {
        if sequence.is_readable || !key.has_other_key_on(table, &sequence.column) {
            continue;
        }
        findings.push(Finding::warning(
            format!(
                "the table's owner may not read the sequence {}, so inboxd cannot be sure that it \
                 repeats no stored value of the column {}",
                sequence.name, sequence.column
            ),
            format!("{CONSEQUENCE}. Check that the sequence is beyond all stored ids"),
        ));
    }

    let limit = scan_limit::of_table(session, table).await?;
    let search = Search::Thorough { limit };
    for sequence in catalog::lagging_sequences(session, table, key, search).await? {
        let advice = advice_on_sequence(&table.name, &sequence);
        let remedy = format!("{CONSEQUENCE}. {advice}");
        findings.push(Finding::refusal(sequence.to_string(), remedy));
    }
    Ok(findings)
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
