//! Step: closes past days to inserts, and adds the hashes of their messages to a new filter.
//!
//! First the default of `inbox_day` stops choosing those days, and then the guard refuses them.
//! After each change, the step waits for the writers that may still use the old guard. Otherwise a
//! late row could be missing from the filter, and its duplicate be accepted. No insert is blocked.

use crate::service::{
    error::Result,
    inbox::{Bound, Day, GuardState, Inbox},
    postgres::{
        History, Properties, Session, WaitsFor,
        guard::{Guard, filter, writers},
    },
};

pub(crate) const PROPERTIES: Properties = Properties {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_days: true,
    history: History::Summary("built the filter of"),
};

/// Closes the days before `until`, and builds their filter. The module's comment has the order.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, until: Day) -> Result<()> {
    let mut guard = Guard::load(session, inbox.name()).await?;
    guard
        .change(session, |state| state.move_default_to(until))
        .await?;
    writers::wait_for_writers(session, &mut guard).await?;

    guard.change(session, GuardState::refuse_past_days).await?;
    writers::wait_for_writers(session, &mut guard).await?;

    // Reload the guard, because somebody may have attached a partition during the waits.
    let guard = Guard::load(session, inbox.name()).await?;
    let oldest = inbox
        .partitions
        .first()
        .map_or(Bound::Min, |day| day.range.from);
    filter::build(session, guard, oldest).await
}
