//! Finds the rows that cannot move into one table. An inbox does not enforce further unique keys,
//! and a constraint that is `not valid` is checked for the first time when a row moves.

use serde::Deserialize;

use super::pin::{self, Target};
use crate::service::{
    adopt::{
        choose_key::is_generated_id,
        report::{Finding, Report},
        stored_rows::check_sequences,
    },
    error::{Error, ErrorKind, Result},
    format,
    inbox::{Identifier, Inbox},
    postgres::{
        Session, Sql,
        catalog::{self, Unvalidated},
        scan_limit, sql, sql_file,
    },
};

/// A row of `sql/catalog/unique_keys.sql`.
#[derive(Deserialize)]
struct UniqueKey {
    columns: String,
    predicate: String,
    has_equal_nulls: bool,
    column_names: Vec<Identifier>,
}

/// Finds the rows that would violate a unique key of the target, and the sequences that are about
/// to. Returns a few examples for each key, as findings. It reads all partitions.
pub(super) async fn check_unique_keys(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target<'_>,
) -> Result<Vec<Finding>> {
    let input = [("table", target.partition.oid.to_string())];
    let keys: Vec<UniqueKey> = session
        .read_catalog(sql_file!("catalog/unique_keys"), &input)
        .await?;

    let mut findings = check_sequences(session, &inbox.parent, &inbox.key).await?;
    for key in keys {
        let query = sql!(
            sql_file!("adopt/find_clashes"),
            inbox = inbox.name(),
            key = inbox.key.names(),
            columns = Sql::from_catalog(&key.columns),
            predicate = Sql::from_catalog(&key.predicate),
            has_equal_nulls = key.has_equal_nulls,
        );
        let examples: Vec<String> = scan_limit::fetch_json(session, &inbox.parent, query).await?;

        let columns = &key.columns;
        let remedy = advise_on_clash(inbox, &key);
        for rows in examples {
            findings.push(Finding::change(
                format!(
                    "({columns}) must be unique in the ordinary table, but several rows have the \
                     value {rows}"
                ),
                &remedy,
            ));
        }
    }
    Ok(findings)
}

fn advise_on_clash(inbox: &Inbox, key: &UniqueKey) -> String {
    // An adopted table that was partitioned already can have the same message twice.
    if inbox.key.is_within(&key.column_names) {
        return "Delete all but one of these rows".into();
    }

    let names = key.column_names.iter();
    let mut columns = names.filter_map(|name| inbox.parent.column(name));
    let how = match columns.find(|column| is_generated_id(column)) {
        Some(id) => format!(
            ", with `update {} set {} = default where CONDITION`",
            inbox.name(),
            id.name
        ),
        None => String::new(),
    };
    format!(
        "Give all but one of these rows another value{how}. If you delete a row instead, a \
         redelivery of its message is processed again"
    )
}

/// Finds the constraints that are `not valid`, and that would refuse a row when it moves.
pub(super) async fn check_unvalidated_constraints(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target<'_>,
) -> Result<Vec<Finding>> {
    let constraints = catalog::unvalidated(session, &inbox.parent).await?;

    let mut findings = Vec::new();
    for Unvalidated { name, condition } in constraints {
        // Only a check has a condition that the rows can be tested against.
        let Some(condition) = condition else {
            findings.push(Finding::change(
                format!(
                    "the constraint {name} is `not valid`, so existing rows may violate it. \
                     PostgreSQL would reject such a row when the undo moves it to another \
                     partition"
                ),
                "Validate the constraint. Alternatively, drop it and add it again after the undo",
            ));
            continue;
        };

        let broken = count_broken_rows(session, inbox, target, &condition).await?;
        if broken > 0 {
            let rows = format::count(broken, "row");
            findings.push(Finding::change(
                format!(
                    "the check constraint {name} is `not valid`, and would reject {rows} that the \
                     undo must move"
                ),
                format!(
                    "Correct the rows where `not {condition}`. Alternatively, drop the constraint \
                     and add it again as `not valid` after the undo"
                ),
            ));
        }
    }
    Ok(findings)
}

/// Counts the rows that must move, and for which a condition is false.
async fn count_broken_rows(
    session: &mut Session,
    inbox: &Inbox,
    target: &Target<'_>,
    condition: &str,
) -> Result<i64> {
    let mut rows = 0;
    for partition in inbox.parent.attached() {
        if target.keeps(&partition.name) {
            continue;
        }
        let query = sql!(
            "select to_json(count(*)) from {partition} where not ({condition})",
            partition = partition.name,
            condition = Sql::from_catalog(condition),
        );
        rows += scan_limit::fetch_json::<i64>(session, &inbox.parent, query).await?;
    }
    Ok(rows)
}

/// Explains why rows could not be moved. A row can clash with one that was inserted after the undo
/// began, and the error then names both.
pub(super) async fn explain_move_error(
    session: &mut Session,
    inbox: &Inbox,
    error: Error,
) -> Error {
    // If the search fails too, the first error is the one to report.
    if error.kind == ErrorKind::InvalidData
        && let Ok(Some(target)) = pin::likely_target(session, inbox).await
        && let Ok(clashes) = check_unique_keys(session, inbox, &target).await
    {
        let mut report = Report::default();
        report.add(clashes);
        if let Err(clash) =
            report.require_ready("the undo cannot move all rows into one partition.")
        {
            return clash;
        }
    }
    error.context("move rows")
}
