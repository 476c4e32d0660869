//! Names the saved rows that a former inbox has left, and that a new one will not know about.

use serde::Deserialize;

use crate::service::{
    error::Result,
    inbox::{Parent, QualifiedName, SavedRows},
    postgres::{Session, sql_file},
};

#[derive(Deserialize)]
struct Row {
    name: QualifiedName,
}

/// Describes each such table, except those that `table` takes over with their partitions.
pub(crate) async fn describe_former_saved_rows(
    session: &mut Session,
    table: &Parent,
) -> Result<Vec<String>> {
    let input = [("table", table.name.quoted())];
    let mut rows: Vec<Row> = session
        .read_catalog(sql_file!("catalog/former_saved_rows"), &input)
        .await?;
    for saved in SavedRows::of_inbox(table).filter(|saved| saved.have_partition_in(table)) {
        rows.retain(|row| row.name != saved.table);
    }

    let describe = |Row { name }| {
        format!(
            "a retention hold of a former inbox has left its saved rows in {name}, where neither \
             expiry nor `inboxd message --forget` will delete them"
        )
    };
    Ok(rows.into_iter().map(describe).collect())
}
