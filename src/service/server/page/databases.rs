//! The overview of all databases. Its problems come first, each with links to the databases.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use askama::Template;

use super::{
    Frame,
    text::{number, polyline, size},
    tiles::{sum, tiles},
};
use crate::service::health::{Snapshot, Status};

#[derive(Template)]
#[template(
    path = "databases.html",
    config = "src/service/server/page/askama.toml"
)]
pub(crate) struct DatabasesPage {
    /// Has the problems and the inboxes of all databases in one snapshot.
    frame: Frame,
    /// The worst first.
    databases: Vec<(String, Arc<Snapshot>)>,
}

impl DatabasesPage {
    pub(crate) fn new(databases: BTreeMap<String, Arc<Snapshot>>) -> Self {
        let mut all = Snapshot::default();
        for one in databases.values() {
            all.problems.extend_from_slice(&one.problems);
            // The figures of a database that is down would be out of date.
            all.inboxes
                .extend(one.inboxes.iter().filter(|_| !one.stale).cloned());
            all.observed_at = all.observed_at.max(one.observed_at);
            all.status = all.status.max(one.status);
        }
        let frame = Frame {
            snapshot: Arc::new(all),
            database: crate::service::format::count(databases.len(), "database"),
            is_one_of_many: false,
        };
        let mut databases = Vec::from_iter(databases);
        databases.sort_by_key(|(_, snapshot)| Reverse(snapshot.status));
        Self { frame, databases }
    }

    fn summary(&self) -> String {
        let all = &self.frame.database;
        match self
            .databases
            .partition_point(|(_, one)| one.status != Status::Healthy)
        {
            0 => format!("No problem in {all}."),
            affected => format!("{affected} of {all} affected."),
        }
    }

    /// The names of the databases for each severity and title of a problem, the worst first.
    fn problems(&self) -> BTreeMap<(Reverse<Status>, &str), Vec<&str>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (name, snapshot) in &self.databases {
            for problem in &snapshot.problems {
                let group = (Reverse(problem.severity), &*problem.title);
                groups.entry(group).or_default().push(&**name);
            }
        }
        groups
    }
}

fn new_per_minute(snapshot: &Snapshot) -> String {
    number(&sum(&snapshot.inboxes, |inbox| inbox.new_per_minute))
}

fn disk(snapshot: &Snapshot) -> String {
    size(&sum(&snapshot.inboxes, |inbox| inbox.bytes))
}
