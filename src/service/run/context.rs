//! The connection settings, scope and state that runs and commands share for one database.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use chrono::{DateTime, Utc};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::{Metadata, Observation, standbys};
use crate::service::{
    error::Result,
    inbox::{Inbox, QualifiedName, Scope, Settings},
    plan::Cron,
    postgres::{
        Audit, Database, Event, EventKind, Session, Sql,
        catalog::{self, ServerState},
        store,
    },
};

/// A database that this process maintains. Clones share the same in-memory state.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) database: Database,
    pub(crate) scope: Scope,
    pub(crate) audit: Audit,
    /// The longest time for which removals are postponed because a standby is busy.
    pub(crate) max_postponement: Duration,
    /// The longest wait for a lock that blocks inserts. `None` for the default.
    pub(crate) lock_timeout: Option<Duration>,
    /// The schedule of the service. A command takes it from its own configuration.
    pub(crate) cron: Arc<Cron>,
    /// The longest time between two scheduled runs. `None` unless this process is the service.
    pub(crate) schedule_interval: Option<Duration>,
    /// Cancelled on shutdown. A run then starts no further step.
    pub(crate) stop: CancellationToken,
    memory: Arc<Mutex<Memory>>,
}

/// State that this process keeps in memory only, by inbox id.
#[derive(Default)]
pub(super) struct Memory {
    /// The settings with which this process has already updated each inbox's stored policy.
    pub(super) applied_settings: HashMap<Uuid, Settings>,
    /// When each inbox was last seen to refuse all duplicates. The service checks every few
    /// seconds, so this is more recent than the time that the last run stored.
    pub(super) unique_at: HashMap<Uuid, DateTime<Utc>>,
    /// The inboxes that were seen while they could store a message twice, until a run has requested
    /// their count. The deduplication gap may have ended by the time of that run.
    pub(super) uncounted: HashSet<Uuid>,
}

impl Context {
    pub(crate) fn new(database: Database, scope: Scope, stop: CancellationToken) -> Self {
        Self {
            database,
            scope,
            audit: Audit::default(),
            max_postponement: standbys::DEFAULT_MAX_POSTPONEMENT,
            lock_timeout: None,
            cron: Arc::default(),
            schedule_interval: None,
            stop,
            memory: Arc::default(),
        }
    }

    /// Limits the context to one inbox. `None` selects all inboxes.
    pub(crate) fn limited_to(mut self, inbox: Option<QualifiedName>) -> Self {
        self.scope.only = inbox;
        self
    }

    /// Returns a copy for a command that creates an inbox. Its scope has the recorded policies,
    /// which show whether there are other inboxes, and what the new one inherits.
    pub(crate) async fn with_recorded_policies(&self, session: &mut Session) -> Self {
        // The command itself explains why the schema `inboxd` cannot be read.
        let remembered = store::remembered_if_present(session).await;
        let copies = remembered.unwrap_or_default().records.into_iter();
        let copies = copies.map(|record| record.stored);
        let mut context = self.clone();
        context.scope.policies = copies.map(|copy| (copy.table, copy.policy)).collect();
        context
    }

    /// Reads the server and the inboxes in the scope. It also updates this process's memory of
    /// deduplication gaps: see [`Self::note_gaps`].
    pub(crate) async fn observe(&self, session: &mut Session) -> Result<Observation> {
        let server = catalog::server_state(session).await?;
        let metadata = Metadata::read(session, &self.scope).await?;
        self.observe_with(session, server, metadata).await
    }

    /// Like [`Self::observe`], for a caller that caches the metadata. Read `server` before the
    /// metadata, so that the observation is not dated later than its facts.
    pub(crate) async fn observe_with(
        &self,
        session: &mut Session,
        server: ServerState,
        metadata: Metadata,
    ) -> Result<Observation> {
        let mut observation = metadata.observe(session, &self.scope, server).await?;
        observation.max_postponement = self.max_postponement;
        observation.cron = Arc::clone(&self.cron);
        observation.schedule_interval = self.schedule_interval;
        for inbox in &mut observation.inboxes {
            inbox.lock_timeout = self.lock_timeout;
        }

        observation.advance_removed_until();
        self.note_gaps(&observation);
        Ok(observation)
    }

    /// Connects, and returns the inbox that the command names, or else the database's only inbox.
    pub(crate) async fn open_inbox(&self) -> Result<(Session, Inbox)> {
        let mut session = self.database.connect().await?;
        let inbox = self.observe(&mut session).await?.only_inbox(&self.scope)?;
        Ok((session, inbox))
    }

    /// Remembers which inboxes refuse all duplicates now, and which could store a message twice. A
    /// later deduplication gap is dated from the last time that an inbox refused all.
    fn note_gaps(&self, observation: &Observation) {
        let mut memory = self.memory();
        for inbox in &observation.inboxes {
            if inbox.gap(observation.now).is_none() {
                memory.unique_at.insert(inbox.stored.id, observation.now);
            }
            if inbox.can_store_twice(observation.now) {
                memory.uncounted.insert(inbox.stored.id);
            }
        }
    }

    /// The settings that this process has stored so far, by the id of their inbox.
    pub(crate) fn applied_settings(&self) -> HashMap<Uuid, Settings> {
        self.memory().applied_settings.clone()
    }

    /// Whether the inbox was seen to have a gap, and no run has stored yet that a count is due.
    pub(super) fn is_uncounted(&self, inbox: &Inbox) -> bool {
        self.memory().uncounted.contains(&inbox.stored.id)
    }

    /// The statement that records a command in the history, with its author and reason.
    pub(crate) fn event_sql(&self, inbox: Option<&QualifiedName>, description: String) -> Sql {
        let event = Event::new(EventKind::Command, inbox, description).by(&self.audit);
        store::unless_disk_is_full_sql(event.insert_sql())
    }

    /// Locks the memory. A poisoned lock is still usable, because each entry is valid on its own.
    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
