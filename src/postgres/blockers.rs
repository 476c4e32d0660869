//! Names the sessions that are in the way of a statement.

use chrono::{DateTime, Utc};
use serde::Deserialize;

use super::{DbError, ErrorKind, Role, Session, sql, sql_file};
use crate::{
    format,
    inbox::{QualifiedName, Table},
};

/// Without `pg_read_all_stats`, some fields of other roles' sessions are hidden.
#[derive(Deserialize)]
struct Blocker {
    pid: i32,
    application: String,
    role: Option<String>,
    state: Option<String>,
    since: Option<DateTime<Utc>>,
}

/// Adds the blocking sessions to the error of a statement that waited too long.
pub(crate) async fn explain(session: &mut Session, inbox: &Table, error: DbError) -> DbError {
    if error.kind != ErrorKind::Busy {
        return error;
    }
    let tables: Vec<_> = inbox
        .related_tables
        .iter()
        .chain([&inbox.name])
        .map(QualifiedName::quoted)
        .collect();
    let query = sql!(
        sql_file!("catalog/blockers"),
        tables,
        inbox = inbox.name.quoted()
    );
    let blockers = session
        .fetch_all(&Role::Login, query)
        .await
        .unwrap_or_default();
    let texts: Vec<String> = error
        .detail
        .iter()
        .cloned()
        .chain(blockers.into_iter().map(describe))
        .collect();
    DbError {
        detail: (!texts.is_empty()).then(|| texts.join("; ")),
        ..error
    }
}

fn describe(
    Blocker {
        pid,
        application,
        role,
        state,
        since,
    }: Blocker,
) -> String {
    let known = [
        Some(application),
        role.map(|role| format!("role {role}")),
        state,
    ];
    let known: Vec<String> = known
        .into_iter()
        .flatten()
        .filter(|text| !text.is_empty())
        .collect();
    let since = since
        .map(|since| format!(" since {}", format::time(since)))
        .unwrap_or_default();
    format!(
        "Session {pid} ({}) has a transaction open{since}",
        known.join(", ")
    )
}
