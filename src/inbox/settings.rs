//! The processes that maintain a database, each with its own explicit settings.
//!
//! 1. A process stores its settings once, at its first run. The latest start wins, so replicas
//!    with different files do not change the policy back and forth.
//! 2. Each run also renews a [`Lease`] on those settings. No process removes a day that the
//!    settings of any lease would keep. Of two `keep_while` conditions, the latest applies.

use std::time::Duration;

use serde::Deserialize;
use uuid::Uuid;

use super::{Maintenance, Policy, QualifiedName, Settings};

/// Covers a restart, or the time until the next job, if the removal delay is shorter.
const MIN_LEASE: Duration = Duration::from_secs(60 * 60);

/// This process.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) id: Uuid,
    pub(crate) kind: ReplicaKind,
    /// Later layers outrank earlier ones.
    pub(crate) layers: Vec<Layer>,
    /// The inbox that a command is limited to.
    pub(crate) only: Option<QualifiedName>,
    pub(crate) audit: Audit,
}

/// The author of a change and the reason for it, as the history records them.
#[derive(Debug, Clone)]
pub(crate) struct Audit {
    /// A person, or the name of a token.
    pub(crate) actor: String,
    pub(crate) reason: String,
}

/// The service acts by itself.
impl Default for Audit {
    fn default() -> Self {
        Self {
            actor: "inboxd".into(),
            reason: String::new(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplicaKind {
    /// `inboxd serve`
    Service,
    /// `inboxd run`, which cron may start again.
    Job,
    /// Any other command.
    Operator,
}

/// The settings from one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Layer {
    /// `None` if the settings are for all inboxes.
    pub(crate) table: Option<QualifiedName>,
    pub(crate) settings: Settings,
}

/// The settings that a replica has for an inbox.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Lease {
    pub(crate) inbox: Uuid,
    pub(crate) replica: Uuid,
    pub(crate) settings: Settings,
    /// Whether the replica has stored them as the policy.
    pub(crate) is_stored: bool,
    /// Whether the replica is a service that is connected now. Its lease does not run out.
    pub(crate) is_connected: bool,
}

impl Replica {
    pub(crate) fn new(kind: ReplicaKind, layers: Vec<Layer>) -> Self {
        Self {
            id: Uuid::new_v4(),
            kind,
            layers,
            only: None,
            audit: Audit::default(),
        }
    }

    pub(crate) fn settings(&self, inbox: &QualifiedName) -> Settings {
        let applies = |layer: &&Layer| layer.table.as_ref().is_none_or(|table| table == inbox);
        let layers = self.layers.iter().filter(applies);
        layers.fold(Settings::default(), |lower, layer| {
            layer.settings.clone().or(lower)
        })
    }

    /// The tables that the settings name.
    pub(crate) fn named_tables(&self) -> Vec<QualifiedName> {
        let tables = self.layers.iter().filter_map(|layer| layer.table.clone());
        let mut tables: Vec<_> = tables.filter(|table| self.includes(table)).collect();
        tables.sort();
        tables.dedup();
        tables
    }

    /// Names a table, as an empty section of the file would.
    pub(crate) fn name(&mut self, table: QualifiedName) {
        self.layers.push(Layer {
            table: Some(table),
            settings: Settings::default(),
        });
    }

    pub(crate) fn includes(&self, inbox: &QualifiedName) -> bool {
        self.only.as_ref().is_none_or(|only| only == inbox)
    }

    /// How long a lease lasts after a run.
    pub(crate) fn lease_time(&self, policy: &Policy) -> Duration {
        match self.kind {
            ReplicaKind::Service | ReplicaKind::Job => policy.removal_delay.max(MIN_LEASE),
            ReplicaKind::Operator => Duration::ZERO,
        }
    }

    /// Whether this process leaves the partitions to a person. Commands always act.
    pub(crate) fn only_reports(&self, inbox: &QualifiedName, policy: &Policy) -> bool {
        let modes = [Some(policy.maintenance), self.settings(inbox).maintenance];
        self.kind == ReplicaKind::Service && modes.contains(&Some(Maintenance::Report))
    }
}
