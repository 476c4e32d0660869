//! Step: makes the guard search all days, until the next closing has built a new filter.
//!
//! It waits for the writers that may still trust the old filter, and blocks no insert.

use crate::{
    error::Result,
    inbox::{Day, GuardState, OpenDays, QualifiedName},
    inspect::Inbox,
    postgres::{
        Session,
        catalog::blockers::WaitsFor,
        guard::Guard,
        sql,
        steps::{History, Kind},
    },
};

pub(crate) const KIND: Kind = Kind {
    retries: 0,
    waits_for: WaitsFor::Writers,
    reads_whole_days: false,
    history: History::Routine,
};

/// `reopen` is today, if a clock that was ahead has closed today. The guard then accepts it again.
pub(crate) async fn apply(session: &mut Session, inbox: &Inbox, reopen: Option<Day>) -> Result<()> {
    let mut guard = Guard::load(session, inbox.name()).await?;
    let attached = guard.parent.attached_days();
    guard
        .change(session, |state| {
            state.search_everywhere().accept_days(&attached)
        })
        .await?;
    guard.wait_for_writers(session).await?;

    let mut state = guard.state.clone();
    if let Some(today) = reopen {
        guard
            .change(session, |state| state.accept_from(today))
            .await?;
        guard.wait_for_writers(session).await?;
        state = guard.state.clone().with_open(OpenDays {
            first_open: today,
            last_day: today,
        });
    }
    // No transaction relies on the sequence now. The next closing waits for those that have seen
    // its old value, and raises it to the latest day that has rows.
    let lower = sql!(
        "select setval({sequence}, {day})",
        sequence = guard.names.sequence().quoted(),
        day = state.closed_before.number()
    );
    let statements = [guard.save(state), vec![lower]].concat();
    session.execute_as(&guard.parent.owner, statements).await
}

/// Lets the next run build a filter, even if maintenance is paused.
pub(crate) async fn request_filter(session: &mut Session, inbox: &QualifiedName) -> Result<()> {
    let request = |state| GuardState {
        is_filter_requested: true,
        ..state
    };
    let mut guard = Guard::load(session, inbox).await?;
    guard.change(session, request).await
}
