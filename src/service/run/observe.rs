//! Reads everything that planning and health checks need. It changes nothing in the database.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chrono::{DateTime, Utc};
use uuid::Uuid;

use super::clock_check;
use crate::service::{
    error::{Error, ErrorKind, Result},
    format,
    inbox::{
        Advice, Defect, Inbox, Parent, PartitionRow, QualifiedName, Safeguards, Scope, Wraparound,
    },
    inspect::{Candidates, Discovered, Remembered, UnusableTable, discover},
    plan::{self, Conditions, Cron, Timetable},
    postgres::{
        OpenProblem, Pause, Session, Store,
        catalog::{self, ServerState},
        store::{inboxes::Postponement, problems::gap_key},
    },
};

/// The state of the server and of its inboxes at one moment.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    /// The time of the observation, by the database's clock.
    pub(crate) now: DateTime<Utc>,
    pub(crate) server: ServerState,
    /// `None` until the history of runs covers a day.
    pub(crate) wraparound: Option<Wraparound>,
    pub(crate) pause: Option<Pause>,
    /// When the last pause ended, or when the current one will.
    pub(crate) resumed_at: Option<DateTime<Utc>>,
    pub(crate) cron: Arc<Cron>,
    /// The longest time between two scheduled runs. `None` unless this process is the service.
    pub(crate) schedule_interval: Option<Duration>,
    /// Since when removals have been waiting for a standby, by the id of their inbox.
    pub(crate) postponements: HashMap<Uuid, Postponement>,
    /// The longest time for which this process postpones removals.
    pub(crate) max_postponement: Duration,
    /// The problems and deduplication gaps that have been recorded, and have not ended.
    pub(crate) open_problems: Vec<OpenProblem>,
    /// The scope of the process, with the policies of all inboxes of the database.
    pub(crate) scope: Scope,
    pub(crate) inboxes: Vec<Inbox>,
    pub(crate) unusable_tables: Vec<UnusableTable>,
    pub(crate) keyless_copies: Vec<QualifiedName>,
    /// See [`Discovered`] for these two. They are not limited to the scope.
    pub(crate) taken_days: Vec<PartitionRow>,
    pub(crate) superseded_records: Vec<Uuid>,
}

/// The catalog facts and the rows of the schema `inboxd`. They are expensive to read and change
/// only with DDL, a run or a command, so health checks cache them.
#[derive(Clone)]
pub(crate) struct Metadata {
    candidates: Candidates,
    remembered: Remembered,
    postponements: HashMap<Uuid, Postponement>,
    wraparound: Option<Wraparound>,
    resumed_at: Option<DateTime<Utc>>,
}

impl Metadata {
    /// Reads the schema `inboxd`, and then the catalog facts of each table that is managed, stored
    /// there, or named in the scope. Fails while the database is being restored.
    pub(crate) async fn read(session: &mut Session, scope: &Scope) -> Result<Self> {
        let mut store = Store::open(session).await?;
        let mut remembered = store.remembered().await?;
        let postponements = store.postponements().await?;
        let wraparound = store.wraparound().await?;
        let resumed_at = store.end_of_last_pause().await?;

        let mut names = scope.named_tables();
        names.extend(remembered.names().cloned());
        let candidates = catalog::tables(session, &names).await?;
        refuse_during_restore(session, &candidates.tables_from_dump(&remembered)).await?;

        // An undo may have removed an empty partition since the stored partitions were read. Read
        // them again, so that this partition is not reported as lost.
        let mut guards = candidates.tables.iter().filter_map(Parent::guard_state);
        if guards.any(|guard| guard.is_pinned) {
            remembered.partitions = Store::open(session).await?.partitions().await?;
        }
        Ok(Self {
            candidates,
            remembered,
            postponements,
            wraparound,
            resumed_at,
        })
    }

    /// The names that inboxes have had. A table that takes one of them changes the metadata.
    pub(crate) fn former_names(&self) -> impl Iterator<Item = &QualifiedName> {
        self.remembered
            .records
            .iter()
            .flat_map(|it| &it.former_names)
    }

    /// Finds the inboxes in the metadata. `Context::observe_with` completes the result.
    pub(super) async fn observe(
        self,
        session: &mut Session,
        scope: &Scope,
        server: ServerState,
    ) -> Result<Observation> {
        let now = server.now;
        let Discovered {
            mut inboxes,
            mut unusable_tables,
            mut keyless_copies,
            taken_days,
            superseded_records,
        } = discover(
            self.candidates,
            self.remembered,
            &scope.named_tables(),
            scope,
            now,
        );
        let scope = with_policies(scope, &inboxes, &unusable_tables);
        inboxes.retain(|inbox| scope.includes(inbox.name()));
        unusable_tables.retain(|table| scope.includes(&table.name));
        keyless_copies.retain(|copy| scope.includes(copy));

        let mut store = Store::open(session).await?;
        let pause = store.pause().await?;
        let open_problems = store.open_problems().await?;
        for inbox in &mut inboxes {
            // Only now is it known whether the inbox is one of several.
            inbox.configured = Safeguards::of_settings(&scope.wanted_for(inbox.name()));
            let gap = open_problems.iter().find(|it| it.key == gap_key(inbox));
            inbox.has_failed_test = gap.is_some_and(|gap| gap.is_failed_test);
        }
        Ok(Observation {
            now,
            server,
            wraparound: self.wraparound,
            postponements: self.postponements,
            pause,
            open_problems,
            resumed_at: self.resumed_at,
            scope,
            inboxes,
            unusable_tables,
            keyless_copies,
            taken_days,
            superseded_records,
            cron: Arc::default(),
            schedule_interval: None,
            max_postponement: Duration::ZERO,
        })
    }
}

/// An inbox that is broken or missing counts too, or its neighbour would be the only one.
fn with_policies(scope: &Scope, inboxes: &[Inbox], unusable: &[UnusableTable]) -> Scope {
    let former = unusable
        .iter()
        .filter_map(|table| Some((table.name.clone(), table.record.clone()?.policy)));
    let present = inboxes
        .iter()
        .map(|inbox| (inbox.name().clone(), inbox.policy().clone()));
    Scope {
        policies: former.chain(present).collect(),
        ..scope.clone()
    }
}

/// Fails if an inbox has come from a dump, and the client that restores it is still connected. A
/// repair or a removal could make the rest of that restore fail. These sessions count as a client:
///
/// 1. `pg_restore`, even if it is idle.
/// 2. `psql`, but only while it is working and such an inbox has none of our triggers.
async fn refuse_during_restore(session: &mut Session, from_dump: &[&Parent]) -> Result<()> {
    if from_dump.is_empty() {
        return Ok(());
    }
    let lacks_triggers = from_dump.iter().any(|table| table.objects.is_none());
    for (pid, program) in catalog::restore_clients(session).await? {
        if program != "psql" || lacks_triggers {
            let message = format!("the database is being restored by {program} (pid {pid})");
            let hint = format!(
                "Wait for the restore to finish. If no restore is running, end that session with \
                 `select pg_terminate_backend({pid})`"
            );
            return Err(Error::new(ErrorKind::BeingRestored, message).with_hint(hint));
        }
    }
    Ok(())
}

impl Observation {
    /// Counts the partitions that are due for removal as removed already. The plan then stores that
    /// before it removes them, so that no later run creates them again.
    pub(crate) fn advance_removed_until(&mut self) {
        let conditions = self.conditions();
        for inbox in &mut self.inboxes {
            inbox.stored.removed_until = plan::removed_until(inbox, conditions);
        }
    }

    /// The guarded inboxes that have come from a dump, and whose new oids are recorded when this
    /// observation is stored. Each needs a count, because a restore creates the guard trigger last.
    pub(crate) fn restored_inboxes(&self) -> impl Iterator<Item = &Inbox> {
        let records_oids = self.conditions().records_expiry();
        self.inboxes
            .iter()
            .filter(move |inbox| records_oids && inbox.is_from_dump && inbox.parent.is_guarded())
    }

    /// Whether removals have to wait until the standbys of this server are idle.
    pub(crate) fn waits_for_standbys(&self) -> bool {
        self.server.has_standby && !self.max_postponement.is_zero()
    }

    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            is_paused: self.pause.is_some(),
            ..self.conditions_without_pause()
        }
    }

    /// Returns the conditions of the first run that can do its work: now, or at the end of a pause.
    pub(crate) fn conditions_after_pause(&self) -> Conditions {
        Conditions {
            now: self.pause.as_ref().map_or(self.now, |pause| pause.until),
            ..self.conditions_without_pause()
        }
    }

    pub(crate) fn timetable<'a>(&'a self, inbox: &'a Inbox) -> Timetable<'a> {
        Timetable::new(inbox, &self.cron, self.conditions_after_pause())
    }

    /// Returns the conditions as if maintenance were not paused, so that health checks still
    /// show the steps that are due.
    pub(crate) fn conditions_without_pause(&self) -> Conditions {
        // Without the server's statistics, a run could not know which partitions it has frozen.
        let wraparound = if self.server.counts_rows {
            self.wraparound
        } else {
            None
        };
        Conditions {
            clocks_agree: clock_check::excessive_difference(&self.server).is_none(),
            wraparound,
            resumed_at: self.resumed_at,
            schedule_interval: self.schedule_interval,
            ..Conditions::at(self.now)
        }
    }

    /// Returns the advice about transaction ID wraparound. There is none until the history of runs
    /// covers a day.
    pub(crate) fn advice(&self) -> Vec<Advice> {
        let Some(wraparound) = self.wraparound else {
            return Vec::new();
        };
        // The partitions of a distributed inbox age with the transactions of other servers.
        let policies = self
            .inboxes
            .iter()
            .filter(|inbox| !inbox.parent.is_distributed())
            .map(|inbox| (inbox.name(), inbox.policy()));
        wraparound.advise(policies)
    }

    /// Fails if no inbox was observed within the scope.
    pub(crate) fn require_inbox(&self, scope: &Scope) -> Result<()> {
        if !self.inboxes.is_empty() {
            return Ok(());
        }
        let message = match (self.unusable_tables.first(), &scope.only) {
            (Some(UnusableTable { name, defect, .. }), _) => format!("{name}: {defect}"),
            (None, Some(name)) => {
                format!("{name} is not an inbox. Run `inboxd status` to list the inboxes")
            }
            (None, None) => "this database has no inbox. Run `inboxd init` to create one, or \
                `inboxd adopt --inbox TABLE` to convert an existing table"
                .into(),
        };
        let lower_case =
            |name: &QualifiedName| format!("{}.{}", name.schema, name.name).to_lowercase();
        let is_similar = |inbox: &&QualifiedName| {
            let wanted = scope.only.as_ref();
            wanted.is_some_and(|name| name != *inbox && lower_case(name) == lower_case(inbox))
        };
        let similar = self.scope.policies.keys().find(is_similar);
        Err(Error {
            hint: similar.map(format::quoting_hint),
            ..Error::not_found(message)
        })
    }

    /// Returns the only inbox in the scope. Fails if there is none, or more than one. An inbox
    /// whose table is missing or unusable counts too, because the operator may have meant that one.
    pub(crate) fn only_inbox(mut self, scope: &Scope) -> Result<Inbox> {
        self.require_inbox(scope)?;
        let usable = self.inboxes.iter().map(Inbox::name);
        let is_expected = |it: &&UnusableTable| !matches!(it.defect, Defect::Lookalike(_));
        let unusable = self.unusable_tables.iter().filter(is_expected);
        let unusable = unusable.map(|table| &table.name);
        let names: Vec<String> = usable.chain(unusable).map(ToString::to_string).collect();
        if names.len() > 1 {
            return Err(Error::invalid(format!(
                "this database has several inboxes. Choose one of them with --inbox: {}",
                names.join(", ")
            )));
        }
        Ok(self.inboxes.remove(0))
    }
}
