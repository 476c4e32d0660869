//! The reset of the guard: it searches everywhere, until the next closing builds a new filter.

use super::functions::Guard;
use crate::{
    inbox::{Day, GuardState, OpenDays, QualifiedName},
    postgres::{DbError, Session, sql},
};

/// `reopen` is today, if a clock that was ahead has closed it.
pub(crate) async fn reset(
    session: &mut Session,
    inbox: &QualifiedName,
    reopen: Option<Day>,
) -> Result<(), DbError> {
    let mut guard = Guard::load(session, inbox).await?;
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
    guard.execute(session, statements).await
}

/// Lets the next run build a filter, even if maintenance is paused.
pub(crate) async fn request_filter(
    session: &mut Session,
    inbox: &QualifiedName,
) -> Result<(), DbError> {
    let request = |state| GuardState {
        is_filter_requested: true,
        ..state
    };
    let mut guard = Guard::load(session, inbox).await?;
    guard.change(session, request).await
}
