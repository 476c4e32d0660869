//! Reads everything that a plan needs. It changes nothing.

use chrono::{DateTime, TimeDelta, Utc};

use super::CommandError;
use crate::{
    clock,
    inbox::{Inbox, Memory, Misfit, QualifiedName, Replica, discover},
    plan::{self, Conditions},
    postgres::{DbError, Session, Store, catalog, store::pause::Pause},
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
    pub(crate) lock_table: catalog::LockTable,
    pub(crate) pause: Option<Pause>,
    pub(crate) inboxes: Vec<Inbox>,
    pub(crate) misfits: Vec<Misfit>,
}

pub(crate) async fn observe(
    session: &mut Session,
    replica: &Replica,
) -> Result<Observation, DbError> {
    let catalog::ServerState {
        now,
        is_read_only,
        lock_table,
    } = catalog::server_state(session).await?;
    let clock_difference = Some(now - clock::now()).filter(|by| by.abs() > CLOCK_TOLERANCE);

    let mut store = Store::open(session).await?;
    let pause = store.pause().await?;
    let memory = Memory {
        inboxes: store.inboxes().await?,
        partitions: store.partitions().await?,
        leases: store.leases().await?,
    };
    let mut names = replica.named_tables();
    names.extend(memory.inboxes.iter().map(|known| known.table.clone()));
    let (inboxes, misfits) = discover(
        catalog::tables(session, &names).await?,
        memory,
        replica,
        now,
    );

    let mut observation = Observation {
        now,
        clock_difference,
        is_read_only,
        lock_table,
        pause,
        inboxes,
        misfits,
    };
    let conditions = observation.conditions();
    for inbox in &mut observation.inboxes {
        inbox.stored.removed_until = plan::removed_until(inbox, conditions);
    }
    Ok(observation)
}

impl Observation {
    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            is_paused: self.pause.is_some(),
            ..self.conditions_without_pause()
        }
    }

    /// For showing what is due.
    pub(crate) fn conditions_without_pause(&self) -> Conditions {
        Conditions {
            clocks_agree: self.clock_difference.is_none(),
            ..Conditions::at(self.now)
        }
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
