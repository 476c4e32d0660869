//! What runs and commands need to work on one database.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use chrono::{DateTime, Utc};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::{
    inbox::{QualifiedName, Scope},
    postgres::{Audit, Database, Event, EventKind, Sql},
};

/// One database as this process works on it. Its clones share what the process remembers.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) database: Database,
    pub(crate) scope: Scope,
    pub(crate) audit: Audit,
    /// After it is cancelled, no further step begins.
    pub(crate) stop: CancellationToken,
    memory: Arc<Mutex<Memory>>,
}

/// What this process knows about each inbox, by its id.
#[derive(Default)]
pub(super) struct Memory {
    /// The inboxes in whose policy it has stored its settings.
    pub(super) configured: HashSet<Uuid>,
    /// When it last saw an inbox refuse all duplicates. A service looks every few seconds, so this
    /// is later than the time that the last run has stored.
    pub(super) exact_at: HashMap<Uuid, DateTime<Utc>>,
}

impl Context {
    pub(crate) fn new(database: Database, scope: Scope, stop: CancellationToken) -> Self {
        Self {
            database,
            scope,
            audit: Audit::default(),
            stop,
            memory: Arc::default(),
        }
    }

    /// The same for one inbox, or with `None` for all.
    pub(crate) fn limited_to(mut self, inbox: Option<QualifiedName>) -> Self {
        self.scope.only = inbox;
        self
    }

    /// The statement that records a command in the history, with its author and reason.
    pub(crate) fn event(&self, inbox: Option<&QualifiedName>, description: String) -> Sql {
        Event::new(EventKind::Command, inbox, description)
            .by(&self.audit)
            .insert()
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
