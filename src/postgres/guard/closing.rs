//! Closes past days, and opens them again. Both change the guard twice, with a wait between.

use chrono::{DateTime, Utc};

use super::Guard;
use crate::{
    inbox::{Bound, QualifiedName},
    postgres::{DbError, Session},
};

/// Refuses rows before an instant, and builds a filter with all messages until then.
pub(crate) async fn close_before(
    session: &mut Session,
    inbox: &QualifiedName,
    until: DateTime<Utc>,
) -> Result<(), DbError> {
    let mut guard = Guard::load(session, inbox).await?;
    guard
        .change(session, |state| state.refuse_before(until))
        .await?;
    guard.wait_for_old_writers(session).await?;
    guard.drop_old_filters(session).await?;
    // Somebody may have attached a partition during the wait.
    Guard::load(session, inbox)
        .await?
        .build_filter(session, until)
        .await
}

/// Searches all partitions from a bound on, and accepts rows there.
pub(crate) async fn reopen(
    session: &mut Session,
    inbox: &QualifiedName,
    from: Bound,
) -> Result<(), DbError> {
    let mut guard = Guard::load(session, inbox).await?;
    guard
        .change(session, |state| state.search_from(from))
        .await?;
    guard.wait_for_old_writers(session).await?;
    guard.change(session, |state| state.accept_from(from)).await
}
