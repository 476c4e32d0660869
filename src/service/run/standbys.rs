//! Decides whether removals go ahead on a server that has a standby.
//!
//! A detach or a drop takes an exclusive lock, and a standby replays it. If a dump there has locked
//! the table, replay stops, and after 30 seconds the dump is cancelled.

use std::{collections::HashSet, time::Duration};

use chrono::{DateTime, TimeDelta, Utc};
use uuid::Uuid;

use super::Observation;
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::Inbox,
    plan::Step,
    postgres::{
        Database, Session,
        standbys::{self, Report},
        store::{self, inboxes},
    },
};

/// By default, removals go ahead after this long, so that the disk does not fill.
pub(crate) const DEFAULT_MAX_POSTPONEMENT: Duration = Duration::from_hours(48);

const WARN_AFTER: TimeDelta = TimeDelta::days(1);

/// A report that the standbys are idle is renewed after this time, because a dump may have begun.
const MAX_REPORT_AGE: Duration = Duration::from_secs(10);

/// The last of these waits counts for the rest of the run, so that a slow run comes to an end.
const MAX_WAITS: u32 = 3;

/// What a run does with the removals of an inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Remove,
    /// The run has to wait for the standbys first.
    Wait,
    Postpone,
    /// A standby is busy, but the removals have been postponed for the longest time allowed.
    Force,
}

impl Decision {
    pub(super) fn warn_if_forced(self, removal: &Step) {
        if self == Self::Force {
            tracing::warn!(
                "{removal}: this step cannot be postponed any longer, and proceeds although a \
                 standby is busy. When the standby replays the step's exclusive lock, it may \
                 cancel a query or a dump"
            );
        }
    }

    /// Whether a removal that is still due after the run counts as postponed. `error` is the
    /// removal's failure in this run.
    pub(super) fn keeps_postponement(self, error: Option<&Error>) -> bool {
        match self {
            Self::Postpone => true,
            // The next run tries again at once, and not after another whole postponement.
            Self::Force => error.is_some_and(|error| error.kind == ErrorKind::Busy),
            Self::Wait | Self::Remove => false,
        }
    }
}

/// What one run has found out about the standbys.
#[derive(Default)]
pub(super) struct Standbys {
    report: Option<Report>,
    waits: u32,
    /// Set while a wait is due. It is the start time of the server whose standbys are awaited.
    due_wait: Option<DateTime<Utc>>,
}

impl Standbys {
    pub(super) fn plan_wait(&mut self, observation: &Observation) {
        self.due_wait = Some(observation.server.started_at);
    }

    pub(super) fn is_wait_due(&self) -> bool {
        self.due_wait.is_some()
    }

    /// Waits for the standbys, if that was planned.
    pub(super) async fn wait(&mut self, database: &Database) -> Result<()> {
        if let Some(server_started_at) = self.due_wait.take() {
            self.report = Some(standbys::wait_until_idle(database, server_started_at).await?);
            self.waits += 1;
        }
        Ok(())
    }

    /// Decides by these rules:
    ///
    /// 1. Without a standby, or with a `max_postponement` of zero, removals go ahead.
    /// 2. Otherwise the run waits for the standbys. If they become idle, removals go ahead.
    /// 3. If they do not, removals are postponed, until that has lasted for `max_postponement`.
    pub(super) fn decide(&self, observation: &Observation, inbox: &Inbox) -> Decision {
        if !observation.waits_for_standbys() {
            return Decision::Remove;
        }
        let Some(report) = self.report else {
            return Decision::Wait;
        };

        if report.are_idle {
            let is_outdated = report.at.elapsed() > MAX_REPORT_AGE && self.waits < MAX_WAITS;
            return if is_outdated {
                Decision::Wait
            } else {
                Decision::Remove
            };
        }
        match observation.postponements.get(&inbox.stored.id) {
            Some(first) if first.since + observation.max_postponement <= observation.now => {
                Decision::Force
            }
            Some(_) | None => Decision::Postpone,
        }
    }
}

/// Since when the removals of an inbox have been postponed, if that deserves a warning. It takes a
/// day and two runs, because with a daily schedule, one run can meet a dump that ends soon after.
pub(crate) fn long_postponed_since(
    observation: &Observation,
    inbox: &Inbox,
) -> Option<DateTime<Utc>> {
    let postponement = observation.postponements.get(&inbox.stored.id)?;
    let is_long = postponement.is_repeated && observation.now - postponement.since >= WARN_AFTER;
    (is_long && observation.waits_for_standbys()).then_some(postponement.since)
}

/// Stores since when each inbox in `postponed` has waited, and clears that time for the others.
pub(super) async fn store_postponements(
    session: &mut Session,
    observation: &Observation,
    postponed: &HashSet<Uuid>,
) -> Result<()> {
    let mut statements = Vec::new();
    for inbox in &observation.inboxes {
        let id = inbox.stored.id;
        if postponed.contains(&id) {
            statements.push(inboxes::postpone_removals_sql(id, observation.now));
        } else if observation.postponements.contains_key(&id) {
            statements.push(inboxes::end_postponement_sql(id));
        }
    }
    if statements.is_empty() {
        return Ok(());
    }
    store::write(session, statements).await
}
