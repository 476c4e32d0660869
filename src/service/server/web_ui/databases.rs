//! The overview of all databases. Its problems come first, each with links to the databases.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use askama::Template;
use chrono::{DateTime, Utc};

use super::{
    Frame,
    text::{DASH, number, polyline, size},
    tiles::{sum, tiles},
};
use crate::clock;
use crate::service::{
    format,
    health::{Snapshot, Status},
    server::managed_database::{Databases, SnapshotsByName},
};

/// A problem shows at most this many different errors. The page of each database has its own.
const MAX_ERRORS: usize = 3;

#[derive(Template)]
#[template(
    path = "databases.html",
    config = "src/service/server/web_ui/askama.toml"
)]
pub(crate) struct DatabasesPage {
    /// Its snapshot has the problems and the inboxes of all databases. In place of a database's
    /// name, it has their number: `3 databases`.
    frame: Frame,
    /// The worst first.
    rows: Vec<Row>,
}

struct Row {
    name: String,
    server: Option<String>,
    snapshot: Arc<Snapshot>,
}

/// A problem that one or more databases of a server have.
struct SharedProblem<'a> {
    severity: Status,
    title: &'a str,
    server: Option<&'a str>,
    /// When the first of the databases had the problem.
    since: DateTime<Utc>,
    errors: BTreeSet<String>,
    databases: Vec<&'a str>,
}

impl DatabasesPage {
    pub(crate) fn new(databases: &Databases, snapshots: &SnapshotsByName) -> Self {
        let snapshot = merge_snapshots(snapshots);
        let frame = Frame {
            as_of: snapshot.observed_at.unwrap_or_else(clock::now),
            snapshot: Arc::new(snapshot),
            database: format::count(snapshots.len(), "database"),
            is_one_of_many: false,
            may_change: false,
            refusal: None,
        };

        let mut rows = Vec::new();
        for database in databases.iter() {
            let name = &database.context.database.name;
            rows.push(Row {
                // This page exists only if the databases have names.
                name: name.clone().unwrap_or_default(),
                server: database.context.database.server(),
                snapshot: snapshots.get(name).cloned().unwrap_or_default(),
            });
        }
        rows.sort_by_key(|row| Reverse(row.snapshot.status));
        Self { frame, rows }
    }

    fn summary(&self) -> String {
        let all = format::count(self.rows.len(), "database");
        let affected = self
            .rows
            .iter()
            .filter(|row| row.snapshot.status != Status::Healthy)
            .count();

        if affected == 0 {
            format!("No problems in {all}.")
        } else {
            format!("Problems in {affected} of {all}.")
        }
    }

    /// Groups the problems of all databases by severity, title and server, the worst first.
    fn problems(&self) -> Vec<SharedProblem<'_>> {
        let mut groups = BTreeMap::new();
        for row in &self.rows {
            for problem in &row.snapshot.problems {
                let key = (Reverse(problem.severity), &problem.title, &row.server);
                let group = groups.entry(key).or_insert_with(|| SharedProblem {
                    severity: problem.severity,
                    title: &problem.title,
                    server: row.server.as_deref(),
                    since: problem.since,
                    errors: BTreeSet::new(),
                    databases: Vec::new(),
                });
                group.since = group.since.min(problem.since);
                group.errors.extend(problem.error_text());
                group.databases.push(&row.name);
            }
        }
        groups.into_values().collect()
    }
}

/// Combines the health checks of all databases into one, for the headline and the tiles.
fn merge_snapshots(snapshots: &SnapshotsByName) -> Snapshot {
    let mut merged = Snapshot::default();
    for snapshot in snapshots.values() {
        merged.status = merged.status.max(snapshot.status);
        merged.observed_at = merged.observed_at.max(snapshot.observed_at);
        merged.untested.extend_from_slice(&snapshot.untested);
        merged.problems.extend_from_slice(&snapshot.problems);
        // The figures of a database that is down would be out of date.
        if !snapshot.stale {
            merged.inboxes.extend_from_slice(&snapshot.inboxes);
        }
    }
    merged
}

/// Formats the new messages per minute of all inboxes of a database.
fn new_per_minute(snapshot: &Snapshot) -> String {
    number(&sum(&snapshot.inboxes, |inbox| inbox.new_per_minute))
}

/// Formats the size on disk of all inboxes of a database.
fn size_on_disk(snapshot: &Snapshot) -> String {
    size(&sum(&snapshot.inboxes, |inbox| inbox.bytes))
}
