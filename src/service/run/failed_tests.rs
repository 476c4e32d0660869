//! Records the result of a test insert. An accepted duplicate begins a deduplication gap, which
//! lasts until a test passes. Meanwhile, `backoff.rs` limits how often the guard is repaired.

use chrono::{DateTime, Utc};

use super::{backoff, journal::error_unless_unreachable};
use crate::service::{
    error::{ErrorKind, Result},
    history::gaps,
    inbox::Inbox,
    postgres::{
        OpenProblem, Session, Store, guard,
        store::{doubled, marks, problems},
        test_insert::{TestOutcome, test_insert},
    },
};

/// Runs the test insert, records its result, and returns it.
pub(crate) async fn test_and_record(
    session: &mut Session,
    inbox: &Inbox,
    now: DateTime<Utc>,
) -> Result<TestOutcome> {
    let result = test_insert(session, inbox, now).await;
    let recorded = match &result {
        Err(error) if error.kind == ErrorKind::AcceptedTwice => {
            record_failure(session, inbox).await
        }
        Ok(outcome) if outcome.ends_gap(inbox) => end_gap(session, inbox, now).await,
        Ok(_) | Err(_) => Ok(()),
    };
    // An error such as a lock timeout must not hide the result. The next test repeats the write.
    if let Some(error) = error_unless_unreachable(recorded)? {
        tracing::warn!(%error, inbox = %inbox.name(), "could not record the result of a test");
    }
    result
}

/// Begins the gap unless it is open. If the backoff allows it, this also marks the guard as
/// bypassed, so that it searches all partitions until a run has repaired it.
async fn record_failure(session: &mut Session, inbox: &Inbox) -> Result<()> {
    let mut store = Store::open(session).await?;
    let history = store.marks(inbox).await?;
    let is_paused = store.pause().await?.is_some();
    let mark =
        backoff::mark_after_failed_test(&history, is_paused).filter(|_| inbox.guard.is_some());
    if inbox.has_failed_test && mark.is_none() {
        return Ok(());
    }

    // The delete removes a gap that has another cause. Other processes wait for this row.
    let gap = [OpenProblem::failed_test(inbox)];
    let no_event = None;
    let mut statements = vec![
        problems::end_sql(&gap, no_event),
        problems::begin_sql(&gap, no_event),
    ];
    if let Some(mark) = mark {
        let report = guard::report_bypass_sql(&inbox.object_names());
        statements.push(marks::add_sql(inbox, &history, mark, report));
    }
    session.execute_as(&inbox.parent.owner, statements).await
}

async fn end_gap(session: &mut Session, inbox: &Inbox, now: DateTime<Utc>) -> Result<()> {
    let mut statements = vec![gaps::end_failed_test_sql(inbox, now)];
    if inbox.guard.is_some() {
        statements.push(doubled::request_count_sql(inbox));
    }
    session.execute_as(&inbox.parent.owner, statements).await
}
