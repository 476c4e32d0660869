//! One health check: reads the database, sends test inserts if needed, and lists the problems.
//!
//! Repeated checks are cheap and only read. Table metadata is cached, and most checks send no test
//! insert: `test_inserts.rs` decides when one is due.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

use serde_json::Value;
use uuid::Uuid;

use super::{
    InboxView, Problem, ProblemKind, Snapshot, Status,
    blockage_rule::Blockages,
    blockages, connections,
    sequences::Sequences,
    status::{Evidence, judge},
    test_inserts::TestInserts,
};
use crate::clock;
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Inbox, Parent, QualifiedName, Scope, Settings},
    postgres::{
        RunRecord, Session, Store,
        catalog::{
            self,
            statistics::{self, Refresh, StatisticsByTable},
        },
        test_insert::may_test,
    },
    run::{Context, Metadata, Observation, command::Command},
};

/// Runs health checks on one database session, and caches results from one check to the next.
pub(crate) struct Checker {
    pub(crate) session: Session,
    pub(crate) statistics: StatisticsByTable,
    /// Whether the session has read the metadata. That query leaves 15 MB in the backend until the
    /// session ends.
    pub(crate) has_large_backend: bool,
    cache: Option<Cache>,
    test_inserts: TestInserts,
    blockages: Blockages,
    sequences: Sequences,
    is_first_check: bool,
    is_only_check: bool,
}

/// The result of a health check, with the facts from which the service decides to start a run.
pub(crate) struct Checked {
    pub(crate) snapshot: Snapshot,
    pub(crate) observation: Observation,
    /// The settings that this process had stored before the check began.
    pub(crate) applied_settings: HashMap<Uuid, Settings>,
}

struct Cache {
    version: Version,
    metadata: Metadata,
}

/// The cache key of the table metadata. When any field changes, the metadata is read again.
#[derive(PartialEq, Eq)]
struct Version {
    catalog: Value,
    last_run_id: Option<i64>,
    /// The latest history event. It reveals commands that changed only inboxd's own tables.
    last_event_id: Option<i64>,
}

/// Runs one health check on a new connection. A database error becomes a problem in the result.
pub(crate) async fn check_once(context: &Context) -> Snapshot {
    match context.database.connect().await {
        Ok(session) => Checker::for_one_check(session).snapshot(context).await,
        Err(error) => mark_unreadable(Snapshot::default(), &error, context),
    }
}

impl Checker {
    /// `time_for_tests` limits the time that one check spends on test inserts.
    pub(crate) fn new(session: Session, time_for_tests: Duration) -> Self {
        Self {
            session,
            statistics: HashMap::new(),
            has_large_backend: false,
            cache: None,
            test_inserts: TestInserts::new(time_for_tests),
            blockages: Blockages::default(),
            sequences: Sequences::default(),
            is_first_check: true,
            is_only_check: false,
        }
    }

    pub(crate) fn for_one_check(session: Session) -> Self {
        // No later check follows, so this one has to test every inbox.
        let time_for_tests = Duration::MAX;
        Self {
            is_only_check: true,
            ..Self::new(session, time_for_tests)
        }
    }

    /// Closes the connection, and returns the counts that the next checker can continue.
    pub(crate) fn into_blockages(self) -> Blockages {
        self.blockages
    }

    pub(crate) fn continue_blockages(&mut self, blockages: Blockages) {
        self.blockages = blockages;
        self.is_first_check = false;
    }

    /// Runs one health check. A database error becomes a problem in the result.
    pub(crate) async fn snapshot(&mut self, context: &Context) -> Snapshot {
        match self.check(context).await {
            Ok(checked) => checked.snapshot,
            Err(error) => mark_unreadable(Snapshot::default(), &error, context),
        }
    }

    /// Runs one health check. A failed test insert becomes a problem in the snapshot. An error
    /// means that the database could not be read.
    pub(crate) async fn check(&mut self, context: &Context) -> Result<Checked> {
        let checked = self.read_and_test(context).await?;
        // The end of a deduplication gap ends a problem, and makes a count due.
        if std::mem::take(&mut self.test_inserts.has_ended_gap) {
            return self.read_and_test(context).await;
        }
        Ok(checked)
    }

    async fn read_and_test(&mut self, context: &Context) -> Result<Checked> {
        // This comes first, because a run may store the settings after the policy has been read.
        let applied_settings = context.applied_settings();
        let mut store = match Store::open(&mut self.session).await {
            Ok(store) => store,
            Err(error) => return Err(self.recognise_new_database(error).await),
        };
        let events = store.latest_events(Snapshot::EVENTS.into()).await?;
        let last_run = store.last_finished_run().await?;

        let run_id = last_run.as_ref().map(|run| run.id);
        let event_id = events.first().map(|event| event.id);
        let observation = self.observe(context, run_id, event_id).await?;
        let mut evidence = self
            .gather_evidence(observation, last_run, applied_settings)
            .await?;
        let inboxes = &mut evidence.observation.inboxes;
        let unchecked_sequences = self
            .sequences
            .add_defects(
                &mut self.session,
                inboxes,
                &self.statistics,
                &self.blockages,
            )
            .await?;

        let inboxd = Command::for_database(&context.database);
        let mut problems = self.test_and_judge(&mut evidence, &inboxd).await?;
        for problem in &mut problems {
            problem.backdate(&evidence.observation.open_problems);
        }

        let observation = evidence.observation;
        let untested_reasons = self.untested_reasons(&observation);
        let last_run = evidence.last_run.as_ref();
        let snapshot = Snapshot {
            status: Status::of(&problems),
            observed_at: Some(observation.now),
            stale: false,
            inboxes: InboxView::all(&observation, &self.statistics, &problems, last_run),
            untested: untested_reasons.keys().cloned().collect(),
            untested_reasons,
            untestable: self.untestable_inboxes(&observation),
            unchecked_sequences,
            problems,
            advice: observation.advice(),
            last_run: evidence.last_run,
            schedule: None,
            next_run_at: None,
            paused: observation.pause.clone(),
            events,
        };
        Ok(Checked {
            snapshot,
            observation,
            applied_settings: evidence.applied_settings,
        })
    }

    /// Tells a database that was never set up from one whose inboxes have lost the schema `inboxd`.
    async fn recognise_new_database(&mut self, mut error: Error) -> Error {
        if error.kind == ErrorKind::NotInitialized
            && let Ok(found) = catalog::tables(&mut self.session, &[]).await
            && !found.tables.iter().any(Parent::has_our_comments)
        {
            error.kind = ErrorKind::NewDatabase;
        }
        error
    }

    /// Reads the inboxes and their statistics. The metadata comes from the cache if it is current.
    /// Stores the statistics in `self`, and notes the deduplication gaps in `context`.
    async fn observe(
        &mut self,
        context: &Context,
        last_run_id: Option<i64>,
        last_event_id: Option<i64>,
    ) -> Result<Observation> {
        let scope = &context.scope;
        let server = catalog::server_state(&mut self.session).await?;
        let mut names = scope.named_tables();
        names.extend(
            self.cache
                .iter()
                .flat_map(|it| it.metadata.former_names().cloned()),
        );
        let catalog = catalog::version(&mut self.session, &names).await?;
        let version = Version {
            catalog,
            last_run_id,
            last_event_id,
        };
        // Compare first: `load_metadata` replaces the cached version.
        let has_changed = self
            .cache
            .as_ref()
            .is_none_or(|cache| cache.version != version);
        let metadata = self.load_metadata(version, scope).await?;

        let observation = context
            .observe_with(&mut self.session, server, metadata)
            .await?;
        let refresh = if has_changed {
            Refresh::Everything
        } else {
            Refresh::Changes
        };
        statistics::update(
            &mut self.session,
            &mut self.statistics,
            &observation.inboxes,
            observation.now,
            refresh,
        )
        .await?;
        Ok(observation)
    }

    /// Returns the cached metadata if it has this version. Otherwise reads it, and makes the test
    /// inserts due again if the change can affect them.
    async fn load_metadata(&mut self, version: Version, scope: &Scope) -> Result<Metadata> {
        if let Some(cache) = &self.cache
            && cache.version == version
        {
            return Ok(cache.metadata.clone());
        }

        let previous = self.cache.as_ref().map(|cache| &cache.version);
        if previous.is_none_or(|previous| version.affects_inserts(previous)) {
            self.test_inserts.make_all_due();
        }

        self.has_large_backend = true;
        let metadata = Metadata::read(&mut self.session, scope).await?;
        self.cache = Some(Cache {
            version,
            metadata: metadata.clone(),
        });
        Ok(metadata)
    }

    /// Adds to the observation the blockages and a shortage of connections.
    async fn gather_evidence(
        &mut self,
        observation: Observation,
        last_run: Option<RunRecord>,
        applied_settings: HashMap<Uuid, Settings>,
    ) -> Result<Evidence> {
        let open_problems = &observation.open_problems;
        // A restart or an outage loses the durations of blockages. A glance then keeps an
        // open alarm from ending and beginning again.
        let resumes_alarm = std::mem::take(&mut self.is_first_check)
            && blockages::is_any_open(&observation.inboxes, open_problems);
        if self.is_only_check || resumes_alarm {
            blockages::glance(&mut self.session, &observation, &mut self.blockages).await?;
        } else {
            blockages::update(&mut self.session, &observation, &mut self.blockages).await?;
        }
        let inboxes = observation.inboxes.iter().map(|inbox| inbox.parent.oid);
        let blockages = inboxes
            .filter_map(|inbox| Some((inbox, self.blockages.problem(inbox)?)))
            .collect();
        let connection_counts = catalog::connections(&mut self.session).await?;
        let shortage = connections::shortage_problem(&connection_counts, open_problems);

        Ok(Evidence {
            observation,
            statistics: self.statistics.clone(),
            // `test_and_judge` fills this in.
            failed_inserts: HashMap::new(),
            blockages,
            last_run,
            applied_settings,
            shortage,
        })
    }

    /// Sends the test inserts that are due, and returns all problems. Stores the failed tests in
    /// `evidence`.
    async fn test_and_judge(
        &mut self,
        evidence: &mut Evidence,
        inboxd: &Command,
    ) -> Result<Vec<Problem>> {
        let problems = judge(evidence, inboxd);
        self.test_inserts
            .send_due(
                &mut self.session,
                &evidence.observation,
                &self.statistics,
                &problems,
                &self.blockages,
            )
            .await?;
        if self.test_inserts.failed.is_empty() {
            return Ok(problems);
        }

        // Judge again, so that the failed tests are merged and sorted with the other problems.
        evidence.failed_inserts = self.test_inserts.failed.clone();
        Ok(judge(evidence, inboxd))
    }

    fn untested_reasons(&self, observation: &Observation) -> BTreeMap<QualifiedName, String> {
        let with_reason = |inbox: &Inbox| {
            let reason = self.test_inserts.reason_if_untested(&self.session, inbox)?;
            Some((inbox.name().clone(), reason))
        };
        observation.inboxes.iter().filter_map(with_reason).collect()
    }

    fn untestable_inboxes(&self, observation: &Observation) -> Vec<QualifiedName> {
        observation
            .inboxes
            .iter()
            .filter(|inbox| !may_test(&self.session, inbox))
            .map(|inbox| inbox.name().clone())
            .collect()
    }
}

impl Version {
    /// Whether the test inserts must be repeated. A new history event alone rarely affects them.
    fn affects_inserts(&self, previous: &Self) -> bool {
        self.catalog != previous.catalog || self.last_run_id != previous.last_run_id
    }
}

/// Marks the last snapshot as stale and failing, because the database could not be read.
pub(crate) fn mark_unreadable(mut last: Snapshot, error: &Error, context: &Context) -> Snapshot {
    let inboxd = Command::for_database(&context.database);
    let mut problem = connections::unreadable_database_problem(error, &inboxd);
    problem.since = clock::now();

    for inbox in &mut last.inboxes {
        inbox.status = Status::Failing;
        inbox.mark_rates_unknown("The database cannot be read.");
    }
    Snapshot {
        stale: true,
        status: Status::Failing,
        problems: vec![problem],
        ..last
    }
}

/// The snapshot of a database whose first health check has not ended.
pub(crate) fn unchecked_snapshot() -> Snapshot {
    let mut problem = Problem::warning(
        ProblemKind::Database,
        "The first health check has not finished yet",
    );
    problem.since = clock::now();
    Snapshot {
        stale: true,
        status: problem.severity,
        problems: vec![problem],
        ..Snapshot::default()
    }
}
