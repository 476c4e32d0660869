//! Reads everything that a plan needs. It changes nothing.

use chrono::{DateTime, TimeDelta, Utc};

use super::CommandError;
use crate::{
    inbox::{QualifiedName, Replica},
    inspect::{Candidates, ControlRows, Inbox, Misfit, discover},
    plan::{self, Conditions},
    postgres::{
        DbError, Session, Store, catalog,
        store::{inboxes::Exposure, pause::Pause},
    },
};

/// While the clocks of host and database differ by more, nothing is removed.
const CLOCK_TOLERANCE: TimeDelta = TimeDelta::minutes(5);

/// The database at one moment.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    /// The database's clock.
    pub(crate) now: DateTime<Utc>,
    /// The difference to the host's clock, if it is beyond the tolerance.
    pub(crate) clock_difference: Option<TimeDelta>,
    pub(crate) is_read_only: bool,
    pub(crate) lacks_standby: bool,
    pub(crate) counts_rows: bool,
    pub(crate) lock_table: catalog::LockTable,
    pub(crate) pause: Option<Pause>,
    pub(crate) exposures: Vec<Exposure>,
    pub(crate) inboxes: Vec<Inbox>,
    pub(crate) misfits: Vec<Misfit>,
}

/// The costly part of an observation. It changes only with the catalog, a run or a command.
#[derive(Clone)]
pub(crate) struct Metadata {
    candidates: Candidates,
    control: ControlRows,
}

pub(crate) async fn observe(
    session: &mut Session,
    replica: &Replica,
) -> Result<Observation, DbError> {
    let server = catalog::server_state(session).await?;
    Metadata::read(session, replica)
        .await?
        .observe(session, replica, server)
        .await
}

impl Metadata {
    pub(crate) async fn read(session: &mut Session, replica: &Replica) -> Result<Self, DbError> {
        let mut store = Store::open(session).await?;
        let control = ControlRows {
            inboxes: store.inboxes().await?,
            partitions: store.partitions().await?,
            leases: Vec::new(),
        };
        let mut names = replica.named_tables();
        names.extend(control.inboxes.iter().map(|known| known.table.clone()));
        Ok(Self {
            candidates: catalog::tables(session, &names).await?,
            control,
        })
    }

    /// The state of the `server` is from before the metadata was read or confirmed.
    pub(crate) async fn observe(
        mut self,
        session: &mut Session,
        replica: &Replica,
        server: catalog::ServerState,
    ) -> Result<Observation, DbError> {
        let mut store = Store::open(session).await?;
        self.control.leases = store.leases().await?;
        let (inboxes, misfits) = discover(self.candidates, self.control, replica, server.now);
        let mut observation = Observation {
            now: server.now,
            clock_difference: Some(server.now - server.host_time)
                .filter(|by| by.abs() > CLOCK_TOLERANCE),
            is_read_only: server.is_read_only,
            lacks_standby: server.lacks_standby,
            counts_rows: server.counts_rows,
            lock_table: server.lock_table,
            pause: store.pause().await?,
            exposures: store.exposures().await?,
            inboxes,
            misfits,
        };
        let conditions = observation.conditions();
        for inbox in &mut observation.inboxes {
            inbox.stored.removed_until = plan::removed_until(inbox, conditions);
        }
        Ok(observation)
    }
}

impl Observation {
    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            is_paused: self.pause.is_some(),
            ..self.conditions_without_pause()
        }
    }

    /// The verdict and `inboxd plan` show the steps that are due, also during a pause.
    pub(crate) fn conditions_without_pause(&self) -> Conditions {
        Conditions {
            clocks_agree: self.clock_difference.is_none(),
            ..Conditions::at(self.now)
        }
    }

    /// `None` unless the last run found that the inbox lets duplicates through.
    pub(crate) fn stored_exposure(&self, inbox: &Inbox) -> Option<&Exposure> {
        self.exposures
            .iter()
            .find(|known| known.id == inbox.stored.id)
    }

    /// The inbox with this name, or the only one.
    pub(crate) fn choose(mut self, name: Option<&QualifiedName>) -> Result<Inbox, CommandError> {
        let names: Vec<String> = self
            .inboxes
            .iter()
            .map(|inbox| inbox.name().to_string())
            .collect();
        let is_meant = |other: &QualifiedName| name.is_none_or(|name| name == other);
        self.inboxes.retain(|inbox| is_meant(inbox.name()));
        if self.inboxes.len() > 1 {
            let names = names.join(", ");
            return Err(CommandError::Invalid(format!(
                "there are several inboxes: add --inbox with one of {names}"
            )));
        }
        self.inboxes.pop().ok_or_else(|| {
            let misfit = self.misfits.iter().find(|misfit| is_meant(&misfit.name));
            CommandError::NotFound(match (misfit, name) {
                (Some(Misfit { name, defect }), _) => format!("{name}: {defect}"),
                (None, Some(name)) => format!("{name} is not an inbox; `inboxd status` lists them"),
                (None, None) => "this database has no inbox; `inboxd init` creates one".into(),
            })
        })
    }
}
