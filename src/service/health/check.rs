//! One health check: reads the database, sends test inserts if needed, and lists the problems.
//!
//! Repeated checks are cheap and only read. Table metadata is cached, and test inserts are repeated
//! only after the system catalog has changed or a maintenance run has ended.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    InboxView, Problem, ProblemKind, Snapshot, Status, stall,
    verdict::{Evidence, judge},
};
use crate::clock;
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::QualifiedName,
    postgres::{
        OpenProblem, Session, Store,
        catalog::{
            self, blockers,
            statistics::{self, StatisticsByTable},
        },
        citus,
        test_insert::{TestOutcome, may_test, test_insert},
    },
    run::{Context, Metadata, Observation},
};

/// Runs health checks on one database session, and caches results from one check to the next.
pub(crate) struct Checker {
    pub(crate) session: Session,
    /// One check's time budget for test inserts. Inboxes left untested wait for the next check.
    time_for_tests: Duration,
    metadata: Option<(Version, Metadata)>,
    pub(crate) statistics: StatisticsByTable,
    passed: HashSet<QualifiedName>,
    failed: HashMap<QualifiedName, Error>,
}

/// The cache key of the table metadata. When any field changes, the metadata is read again.
#[derive(PartialEq, Eq)]
struct Version {
    catalog: Value,
    last_run: Option<i64>,
    /// The latest history event. It reveals commands that changed only inboxd's own tables.
    last_event: Option<i64>,
}

/// Runs one health check on a new connection. A database error becomes a problem in the result.
pub(crate) async fn check_once(context: &Context) -> Snapshot {
    let check = async {
        let session = context.database.connect().await?;
        Checker::new(session, Duration::MAX).check(context).await
    };
    let mut snapshot = match check.await {
        Ok(checked) => checked.snapshot,
        Err(error) => unreadable(Snapshot::default(), &error),
    };
    snapshot.name_database(&context.database);
    snapshot
}

pub(crate) struct Checked {
    pub(crate) snapshot: Snapshot,
    pub(crate) observation: Observation,
    pub(crate) open_problems: Vec<OpenProblem>,
}

impl Checker {
    pub(crate) fn new(session: Session, time_for_tests: Duration) -> Self {
        Self {
            session,
            time_for_tests,
            metadata: None,
            statistics: HashMap::new(),
            passed: HashSet::new(),
            failed: HashMap::new(),
        }
    }

    pub(crate) async fn check(&mut self, context: &Context) -> Result<Checked> {
        let mut store = Store::open(&mut self.session).await?;
        let events = store.events(None, None, Snapshot::EVENTS.into()).await?;
        let last_run = store.last_finished_run().await?;
        let open_problems = store.open_problems().await?;

        let run_id = last_run.as_ref().map(|run| run.id);
        let event_id = events.first().map(|event| event.id);
        let observation = self.observe(context, run_id, event_id).await?;
        let tables = Vec::from_iter(observation.inboxes.iter().map(|inbox| &inbox.parent));
        let mut evidence = Evidence {
            blockers: blockers::of_inserts(&mut self.session, &tables).await?,
            stalls: stall::find(&mut self.session, &observation).await?,
            observation,
            last_run,
            failed_inserts: HashMap::new(),
        };
        let mut problems = judge(&evidence);
        self.test(&evidence.observation, &problems).await?;
        if !self.failed.is_empty() {
            evidence.failed_inserts.clone_from(&self.failed);
            problems = judge(&evidence);
        }
        problems
            .iter_mut()
            .for_each(|problem| problem.backdate(&open_problems));

        let observation = evidence.observation;
        let inboxes = observation.inboxes.iter();
        let untested = inboxes.filter(|inbox| !may_test(&self.session, inbox));
        let snapshot = Snapshot {
            untested: untested.map(|inbox| inbox.name().clone()).collect(),
            status: Status::of(&problems),
            observed_at: Some(observation.now),
            stale: false,
            inboxes: InboxView::all(&observation, &self.statistics, &problems),
            problems,
            advice: observation.advice(),
            last_run: evidence.last_run,
            paused: observation.pause.clone(),
            events,
        };
        Ok(Checked {
            snapshot,
            observation,
            open_problems,
        })
    }

    async fn observe(
        &mut self,
        context: &Context,
        last_run: Option<i64>,
        last_event: Option<i64>,
    ) -> Result<Observation> {
        let session = &mut self.session;
        let server = catalog::server_state(session).await?;
        let catalog = catalog::version(session, &context.scope.named_tables()).await?;
        let version = Version {
            catalog,
            last_run,
            last_event,
        };
        // A new history event alone does not repeat the test inserts: it rarely affects them.
        let is_tested = |(known, _): &(Version, _)| {
            (&known.catalog, known.last_run) == (&version.catalog, last_run)
        };
        if !self.metadata.as_ref().is_some_and(is_tested) {
            self.passed.clear();
        }
        let known = self.metadata.take().filter(|(known, _)| *known == version);
        let has_changed = known.is_none();
        let metadata = match known {
            Some((_, metadata)) => metadata,
            None => Metadata::read(session, &context.scope).await?,
        };
        self.metadata = Some((version, metadata.clone()));
        let found = metadata.observe(session, context, server).await?;
        statistics::update(
            session,
            &mut self.statistics,
            &found.inboxes,
            found.now,
            has_changed,
        )
        .await?;
        Ok(found)
    }

    /// Sends test inserts to inboxes with no known failure. A failed test is repeated each check.
    async fn test(&mut self, observation: &Observation, problems: &[Problem]) -> Result<()> {
        let (start, now) = (Instant::now(), observation.now);
        let failing = problems
            .iter()
            .filter(|problem| problem.severity == Status::Failing);
        let failing: HashSet<_> = failing.flat_map(|problem| &problem.inboxes).collect();
        let mut inboxes = Vec::from_iter(&observation.inboxes);
        inboxes.retain(|inbox| !failing.contains(inbox.name()));
        self.failed
            .retain(|name, _| inboxes.iter().any(|inbox| inbox.name() == name));
        // In a fixed order, the time budget would always run out before the same inboxes.
        fastrand::shuffle(&mut inboxes);
        for inbox in inboxes
            .into_iter()
            .take_while(|_| start.elapsed() < self.time_for_tests)
        {
            let name = inbox.name().clone();
            let is_due = !self.passed.contains(&name) && may_test(&self.session, inbox);
            let result = match citus::reach_all_shards(&mut self.session, &inbox.parent, now).await
            {
                Ok(()) if is_due => test_insert(&mut self.session, inbox, now).await,
                reached => reached.map(|()| TestOutcome::Passed),
            };
            match result {
                Ok(TestOutcome::Skipped) => {}
                Ok(TestOutcome::Passed) => {
                    self.failed.remove(&name);
                    self.passed.insert(name);
                }
                Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                Err(error) => drop(self.failed.insert(name, error)),
            }
        }
        Ok(())
    }
}

/// Marks the last snapshot as stale and failing, because the database could not be read.
pub(crate) fn unreadable(mut last: Snapshot, error: &Error) -> Snapshot {
    let mut problem = if error.kind == ErrorKind::Unreachable {
        Problem::failing(ProblemKind::Database, "The database cannot be reached")
            .detail("Consumers probably cannot reach it either. Their messages stay at the broker.")
            .remedy("Check that the server runs, and that its address is right.")
    } else {
        Problem::failing(
            ProblemKind::Database,
            "The state of the inboxes cannot be read",
        )
        .remedy("Remove the cause that the error names.")
    };
    problem.since = clock::now();
    for inbox in &mut last.inboxes {
        inbox.status = Status::Failing;
        inbox.forget_rates("The database cannot be read.");
    }
    Snapshot {
        stale: true,
        status: Status::Failing,
        problems: vec![problem.caused_by(error)],
        ..last
    }
}

/// The snapshot of a database whose first health check has not ended.
pub(crate) fn unchecked() -> Snapshot {
    let mut problem = Problem::warning(ProblemKind::Database, "The first check has not ended");
    problem.since = clock::now();
    Snapshot {
        stale: true,
        status: problem.severity,
        problems: vec![problem],
        ..Snapshot::default()
    }
}
