//! Records the result of a test insert. An accepted duplicate begins a deduplication gap, which
//! lasts until a test passes. Meanwhile, `backoff.rs` limits how often the guard is repaired.

use chrono::{DateTime, Utc};

use super::{backoff, journal::error_unless_unreachable};
use crate::service::{
    error::{ErrorKind, Result},
    history::gaps,
    inbox::Inbox,
    postgres::{
        Event, EventKind, Level, OpenProblem, Session, Store, guard,
        store::{
            doubled,
            marks::{self, Mark},
            problems::{self, UNKNOWN_TIME},
        },
        test_insert::{TestOutcome, test_insert},
    },
};

const CAUSE: &str = "a stored message was accepted as new";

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
    store.convert_rows().await;
    let history = store.marks(inbox).await?;
    let is_paused = store.pause().await?.is_some();
    let mark =
        backoff::mark_after_failed_test(&history, is_paused).filter(|_| inbox.guard.is_some());
    if inbox.has_failed_test && mark.is_none() {
        return Ok(());
    }

    // The delete removes a gap that has another cause.
    let gap = [gap(inbox)];
    let no_event = None;
    let has_failed = true;
    let mut statements = vec![
        marks::save_result_sql(inbox, has_failed),
        problems::end_sql(&gap, no_event),
        problems::begin_sql(&gap, no_event),
    ];
    if let Some(mark) = mark {
        let report = guard::report_bypass_sql(&inbox.object_names());
        let event = mark_event(inbox, mark);
        statements.push(marks::add_sql(inbox, &history, mark, &event, report));
    }
    session.execute_as(&inbox.parent.owner, statements).await
}

async fn end_gap(session: &mut Session, inbox: &Inbox, now: DateTime<Utc>) -> Result<()> {
    let has_failed = false;
    let mut statements = vec![
        marks::save_result_sql(inbox, has_failed),
        gaps::end_sql(gap(inbox), now),
    ];
    if inbox.guard.is_some() {
        statements.push(doubled::request_count_sql(inbox));
    }
    session.execute_as(&inbox.parent.owner, statements).await
}

/// The gap's start is unknown, because the catalog does not show the fault.
fn gap(inbox: &Inbox) -> OpenProblem {
    OpenProblem::gap(inbox, CAUSE.into(), UNKNOWN_TIME)
}

fn mark_event(inbox: &Inbox, mark: Mark) -> Event {
    let name = inbox.name().short();
    let description = match mark {
        Mark::First => format!("{name}: {CAUSE}, so the guard trigger needs a repair"),
        Mark::Repeated => format!("{name}: {CAUSE} again, so the repair is repeated"),
    };
    Event {
        level: Level::Error,
        ..Event::new(EventKind::ProblemBegan, Some(inbox.name()), description)
    }
}
