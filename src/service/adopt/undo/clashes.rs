//! Finds rows in different days that a unique key of one table would refuse. In an inbox, such a
//! key holds within a day only, unless it is the messages' key.

use serde::Deserialize;

use super::pin::{self, RESUME};
use crate::service::{
    adopt::{
        report::{Finding, Report},
        step::ONLINE_TIMEOUT,
    },
    error::{Error, ErrorKind, Result},
    inspect::Inbox,
    postgres::{Role, Session, Sql, sql, sql_file},
};

/// A row of `sql/catalog/unique_keys.sql`.
#[derive(Deserialize)]
struct UniqueKey {
    columns: String,
    predicate: String,
    has_equal_nulls: bool,
}

/// Returns some clashes for each unique key, with their rows. It reads all days.
pub(super) async fn find(session: &mut Session, inbox: &Inbox) -> Result<Vec<Finding>> {
    let role = Role::owner(&inbox.parent.owner);
    let mut findings = Vec::new();
    for key in unique_keys(session, inbox).await? {
        let query = sql!(
            sql_file!("adopt/find_clashes"),
            inbox = inbox.name(),
            key = inbox.key.names(),
            columns = Sql::from_catalog(&key.columns),
            predicate = Sql::from_catalog(&key.predicate),
            has_equal_nulls = key.has_equal_nulls,
        );
        let examples: Vec<String> = session.fetch_json(&role, query, ONLINE_TIMEOUT).await?;

        let columns = &key.columns;
        for rows in examples {
            findings.push(Finding::change(
                format!("({columns}) must be unique, but several days have {rows}"),
                "Delete or change all but one of these rows",
            ));
        }
    }
    Ok(findings)
}

/// Explains why rows could not be moved. A row can clash with one that was inserted after the undo
/// began, and the error then names both.
pub(super) async fn explain(session: &mut Session, inbox: &Inbox, error: Error) -> Error {
    if error.kind == ErrorKind::InvalidData {
        let mut report = Report::default();
        // If the search fails too, the first error is the one to report.
        report.add(find(session, inbox).await.unwrap_or_default());
        if let Err(clash) = report.require_ready(format!("rows cannot be moved. {RESUME}.")) {
            return clash;
        }
    }
    error.context("move rows").with_hint(RESUME)
}

/// The keys of the day that becomes the ordinary table. If a run must create that day first, it
/// will have the keys of the newest one.
async fn unique_keys(session: &mut Session, inbox: &Inbox) -> Result<Vec<UniqueKey>> {
    let day = match pin::choose_day(session, inbox).await? {
        Some(target) => Some(target.partition),
        None => inbox.parent.attached().max_by_key(|day| day.range()),
    };
    let Some(day) = day else {
        return Ok(Vec::new());
    };

    let input = [("table", day.oid.to_string())];
    session
        .read_catalog(sql_file!("catalog/unique_keys"), &input)
        .await
}
