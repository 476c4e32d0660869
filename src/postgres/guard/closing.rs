//! Closes past days in three steps: the default avoids them, the guard refuses them, and the filter
//! gets their messages. Between the steps, it waits for writers that may use the older guard.

use super::functions::Guard;
use crate::{
    inbox::{Bound, Day, GuardState},
    inspect::Inbox,
    postgres::{DbError, Session},
};

pub(crate) async fn close_before(
    session: &mut Session,
    inbox: &Inbox,
    day: Day,
) -> Result<(), DbError> {
    let mut guard = Guard::load(session, inbox.name()).await?;
    guard
        .change(session, |state| state.move_default_to(day))
        .await?;
    guard.wait_for_writers(session).await?;
    guard.change(session, GuardState::refuse_past_days).await?;
    guard.wait_for_writers(session).await?;
    guard.drop_old_filters(session).await?;

    // Somebody may have attached a partition during the waits.
    let guard = Guard::load(session, inbox.name()).await?;
    let oldest = inbox
        .partitions
        .first()
        .map_or(Bound::Min, |day| day.range.from);
    guard.build_filter(session, oldest).await
}
