//! Decides whether removals go ahead on a server that has a standby.
//!
//! A detach or a drop takes an exclusive lock, and a standby replays it. If a dump there has locked
//! the table, replay stops, and after 30 seconds the dump is cancelled.

use std::collections::HashSet;

use chrono::TimeDelta;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::Observation;
use crate::service::{
    error::{ErrorKind, Result},
    inbox::Inbox,
    postgres::{
        Session, StepRecord, standbys,
        store::{self, inboxes},
    },
};

/// The health check warns once the removals of an inbox have been postponed for this long.
pub(crate) const WARN_AFTER: TimeDelta = TimeDelta::days(1);

/// After this long the removals go ahead, so that the disk does not fill.
pub(crate) const GO_AHEAD_AFTER: TimeDelta = TimeDelta::days(2);

/// Waits for the standbys, and returns the ids of the inboxes whose removals are postponed. `due`
/// has the inboxes with something to remove.
///
/// 1. If the standbys become idle within the wait, nothing is postponed.
/// 2. Otherwise an inbox is postponed, until that has lasted for [`GO_AHEAD_AFTER`].
/// 3. That time starts again whenever a run postpones nothing for the inbox, unless a removal that
///    went ahead has met a lock.
pub(super) async fn wait_or_postpone(
    session: &mut Session,
    observation: &Observation,
    due: &[&Inbox],
    stop: &CancellationToken,
) -> Result<HashSet<Uuid>> {
    let mut postponed = HashSet::new();
    for inbox in due {
        if observation.removals_postponed_for(inbox) < GO_AHEAD_AFTER {
            postponed.insert(inbox.stored.id);
        } else {
            let inbox = inbox.name();
            tracing::warn!(%inbox, "removals have waited two days for a standby, and go ahead");
        }
    }
    if !postponed.is_empty() && standbys::wait_until_idle(session, stop).await? {
        postponed.clear();
    }
    Ok(postponed)
}

/// Whether a removal went ahead after the whole wait, and met a lock. The next run then tries it
/// again at once, and not after another two days.
pub(super) fn stays_overdue(
    observation: &Observation,
    inbox: &Inbox,
    removal: &StepRecord,
) -> bool {
    observation.removals_postponed_for(inbox) >= GO_AHEAD_AFTER
        && removal
            .error()
            .is_some_and(|error| error.kind == ErrorKind::Busy)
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
        } else if observation.postponed_since.contains_key(&id) {
            statements.push(inboxes::end_postponement_sql(id));
        }
    }
    if statements.is_empty() {
        return Ok(());
    }
    store::write(session, statements).await
}
