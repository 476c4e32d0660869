//! One health check: reads the database, sends the test inserts, and judges the result.

use super::{
    Problem, ProblemKind, Snapshot, Status, activity,
    snapshot::InboxView,
    test_insert::test_inserts,
    verdict::{Evidence, judge},
};
use crate::{
    clock,
    inbox::Replica,
    maintenance::{Observation, observe},
    postgres::{Database, DbError, ErrorKind, Session, Store},
};

pub(crate) async fn check(
    session: &mut Session,
    replica: &Replica,
) -> Result<(Snapshot, Observation), DbError> {
    let observation = observe(session, replica).await?;
    let failed_inserts = test_inserts(session, &observation).await?;
    let mut store = Store::open(session).await?;
    let evidence = Evidence {
        observation,
        failed_inserts,
        last_run: store.last_finished_run().await?,
    };
    let problems = judge(&evidence);
    let Evidence {
        observation,
        last_run,
        ..
    } = evidence;
    let snapshot = Snapshot {
        status: Status::of(&problems),
        observed_at: Some(observation.now),
        stale: false,
        inboxes: InboxView::all(&observation, &problems),
        problems,
        last_run: last_run.map(Into::into),
        next_run_at: None,
        paused: observation.pause.clone(),
        activity: activity::read(&mut store).await?,
    };
    Ok((snapshot, observation))
}

/// A check with a session of its own. A database that cannot be read is part of the result.
pub(crate) async fn check_once(database: &Database, replica: &Replica) -> Snapshot {
    match async { check(&mut database.connect().await?, replica).await }.await {
        Ok((snapshot, _)) => snapshot,
        Err(error) => unreadable(Snapshot::default(), &error),
    }
}

/// The last known state, with the reason why there is no newer one.
pub(crate) fn unreadable(mut last: Snapshot, error: &DbError) -> Snapshot {
    let mut problem = if error.kind == ErrorKind::Unreachable {
        Problem::failing(ProblemKind::Database, "The database cannot be reached")
            .detail("Consumers probably cannot reach it either. Their messages stay at the broker.")
    } else {
        Problem::failing(
            ProblemKind::Database,
            "The state of the inboxes cannot be read",
        )
    };
    problem.since = clock::now();
    for inbox in &mut last.inboxes {
        inbox.status = Status::Failing;
        inbox.new_per_minute = None;
        inbox.duplicates_per_minute = None;
    }
    Snapshot {
        stale: true,
        status: Status::Failing,
        problems: vec![problem.caused_by(error)],
        ..last
    }
}
