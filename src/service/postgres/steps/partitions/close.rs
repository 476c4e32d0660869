//! Step: closes past partitions to inserts, and adds the hashes of their messages to a new filter.
//!
//! First the default of `inbox_day` stops choosing those days, and then the guard refuses them.
//! After each change, the step waits for the writers that may still use the old guard. Otherwise a
//! late row could be missing from the filter, and its duplicate be accepted. No insert is blocked.

use crate::clock;
use crate::service::{
    error::Result,
    inbox::{Bound, Day, GuardState, Inbox},
    postgres::{
        History, Properties, Session, WaitsFor, catalog,
        guard::{Guard, filter, writers},
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_partitions: true,
    history: History::Summary("built the duplicate filter of"),
};

/// Closes the days before `until`, and builds the next filter. If that does not cover all closed
/// partitions yet, the step is due again.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, until: Day) -> Result<()> {
    let mut guard = Guard::load_state(session, inbox).await?;
    // The first step of a rebuild always waits, for the writers that saw the sequence before the
    // reset. Its later steps need no wait, so that a long transaction cannot interrupt them.
    if guard.state.filter.is_none() || !guard.state.has_closed(until) {
        close_days(session, &mut guard, inbox, until).await?;
    }
    filter::build_next(session, inbox).await
}

/// Closes the days in the order of the module's comment, and starts their retention. That is stored
/// before the filter is built, so that partitions expire even if every build fails.
async fn close_days(
    session: &mut Session,
    guard: &mut Guard,
    inbox: &Inbox,
    until: Day,
) -> Result<()> {
    guard
        .change(session, |state| state.move_default_to(until))
        .await?;
    writers::wait_for_writers(session, guard).await?;

    guard.change(session, GuardState::refuse_past_days).await?;
    writers::wait_for_writers(session, guard).await?;

    // Use the later clock, so that a slow one cannot shorten the retention.
    let now = catalog::server_state(session).await?.now.max(clock::now());
    let oldest = inbox
        .partitions
        .first()
        .map_or(Bound::Min, |partition| partition.range.from);
    guard
        .change(session, |state| state.record_closing(now, oldest))
        .await
}
