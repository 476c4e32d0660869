//! The overview of all databases. Its problems come first, each with links to the databases.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use askama::Template;

use super::{
    Frame,
    text::{number, polyline, size},
    tiles::{sum, tiles},
};
use crate::service::{
    format,
    health::{Snapshot, Status},
    server::managed_database::SnapshotsByName,
};

#[derive(Template)]
#[template(
    path = "databases.html",
    config = "src/service/server/page/askama.toml"
)]
pub(crate) struct DatabasesPage {
    /// Its snapshot has the problems and the inboxes of all databases.
    frame: Frame,
    /// The name and the latest health check of each database, the worst first.
    databases: Vec<(String, Arc<Snapshot>)>,
}

/// A problem that one or more databases have.
struct SharedProblem<'a> {
    severity: Status,
    title: &'a str,
    databases: Vec<&'a str>,
}

impl DatabasesPage {
    pub(crate) fn new(snapshots: SnapshotsByName) -> Self {
        let frame = Frame {
            snapshot: Arc::new(merge(&snapshots)),
            database: format::count(snapshots.len(), "database"),
            is_one_of_many: false,
        };

        let mut databases: Vec<_> = snapshots.into_iter().collect();
        databases.sort_by_key(|(_, snapshot)| Reverse(snapshot.status));
        Self { frame, databases }
    }

    fn summary(&self) -> String {
        let all = &self.frame.database;
        let affected = self
            .databases
            .iter()
            .filter(|(_, snapshot)| snapshot.status != Status::Healthy)
            .count();

        if affected == 0 {
            format!("No problem in {all}.")
        } else {
            format!("{affected} of {all} affected.")
        }
    }

    /// Groups the problems of all databases by severity and title, the worst first.
    fn problems(&self) -> Vec<SharedProblem<'_>> {
        let mut groups = BTreeMap::new();
        for (name, snapshot) in &self.databases {
            for problem in &snapshot.problems {
                let key = (Reverse(problem.severity), &problem.title);
                let group = groups.entry(key).or_insert_with(|| SharedProblem {
                    severity: problem.severity,
                    title: &problem.title,
                    databases: Vec::new(),
                });
                group.databases.push(name);
            }
        }
        groups.into_values().collect()
    }
}

/// Combines the health checks of all databases into one, for the headline and the tiles.
fn merge(snapshots: &SnapshotsByName) -> Snapshot {
    let mut merged = Snapshot::default();
    for snapshot in snapshots.values() {
        merged.status = merged.status.max(snapshot.status);
        merged.observed_at = merged.observed_at.max(snapshot.observed_at);
        merged.problems.extend_from_slice(&snapshot.problems);
        // The figures of a database that is down would be out of date.
        if !snapshot.stale {
            merged.inboxes.extend_from_slice(&snapshot.inboxes);
        }
    }
    merged
}

fn new_per_minute(snapshot: &Snapshot) -> String {
    number(&sum(&snapshot.inboxes, |inbox| inbox.new_per_minute))
}

fn disk(snapshot: &Snapshot) -> String {
    size(&sum(&snapshot.inboxes, |inbox| inbox.bytes))
}
