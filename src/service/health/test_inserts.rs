//! Decides which inboxes get a test insert in a health check, and remembers the results.
//!
//! A test that passed is repeated after a change of the catalog, after a run, and according to its
//! [`TestSchedule`]. A failed test is repeated in each check, even if it has failed in another
//! process.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};
use tokio::time::sleep;

use super::{
    Problem,
    blockage_rule::Blockages,
    commits::Commits,
    test_schedule::{Activity, TestSchedule},
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, Inbox, QualifiedName},
    inspect,
    postgres::{
        Session,
        catalog::statistics::{self, Refresh, StatisticsByTable},
        citus,
        test_insert::{TestOutcome, may_test, test_disk},
    },
    run::{Observation, failed_tests::test_and_record},
};

/// Before a failed test is reported as failing, the check watches this long for a new message.
/// PostgreSQL counts the commits of a busy session about once a second.
const WATCH_TIME: Duration = Duration::from_secs(3);

const WATCH_INTERVAL: Duration = Duration::from_millis(250);

const MAY_NOT_TEST: &str = "The test inserts a stored message again and rolls the insert back. \
    inboxd runs the test only if it is connected as the owner of the inbox, and row-level security \
    is not forced.";

const NEEDS_SEARCH_PATH: &str = "A trigger or a check uses that name without its schema, which \
    may work for consumers. To have the inbox tested, add the schema to the name, or give the \
    function its own search_path.";

/// What the test of an inbox has found.
#[derive(Clone)]
pub(super) enum Failure {
    /// A duplicate was accepted, or a shard cannot be reached. No other message disproves that.
    Inserts(Error),
    /// The test has failed, which means that inserts fail unless messages keep being committed.
    Test(Error, Commits),
    /// New messages are accepted, but redeliveries of some stored messages fail.
    Redeliveries(Error),
}

pub(super) struct TestInserts {
    /// The time budget of one check. Inboxes that are left untested wait for the next check.
    budget: Duration,
    /// An inbox without a schedule is due.
    schedules: HashMap<QualifiedName, TestSchedule>,
    /// The tablespaces that had free space in this check. `None` is the database's default.
    tested_tablespaces: BTreeSet<Option<Identifier>>,
    pub(super) failed: HashMap<QualifiedName, Failure>,
    /// The errors in which the last tests have ended without a result.
    unproven: HashMap<QualifiedName, Error>,
    /// Whether a test has ended a deduplication gap, so that the observation is out of date.
    pub(super) has_ended_gap: bool,
}

impl TestInserts {
    pub(super) fn new(budget: Duration) -> Self {
        Self {
            budget,
            schedules: HashMap::new(),
            tested_tablespaces: BTreeSet::new(),
            failed: HashMap::new(),
            unproven: HashMap::new(),
            has_ended_gap: false,
        }
    }

    /// Makes the test of every inbox due again.
    pub(super) fn make_all_due(&mut self) {
        self.schedules.clear();
    }

    /// Why the health status does not rest on a test insert into this inbox. `None` if it does.
    pub(super) fn reason_if_untested(&self, session: &Session, inbox: &Inbox) -> Option<String> {
        if !may_test(session, inbox) {
            return Some(MAY_NOT_TEST.into());
        }
        if inspect::has_trigger_for_new_rows(&inbox.parent) {
            return Some("The test insert cannot fire an `after insert` row trigger.".into());
        }
        let error = self.unproven.get(inbox.name())?;
        // Any other message may quote a row, and the health status needs no token.
        Some(if error.may_depend_on_search_path() {
            format!(
                "The test insert ended in the error: {}. {NEEDS_SEARCH_PATH}",
                error.message
            )
        } else if error.kind == ErrorKind::Busy {
            "The test insert took too long, or met a lock.".into()
        } else {
            let code = error.sqlstate.as_deref().unwrap_or_default();
            format!("The test insert found only an old message, for which it failed with {code}.")
        })
    }

    /// Sends the tests that are due. An inbox whose inserts are known to be broken gets none.
    ///
    /// A failed test is stored in `failed`. Only an unreachable database is returned as an error.
    pub(super) async fn send_due(
        &mut self,
        session: &mut Session,
        observation: &Observation,
        statistics: &StatisticsByTable,
        problems: &[Problem],
        blockages: &Blockages,
    ) -> Result<()> {
        let mut inboxes: Vec<(&Inbox, Activity)> = observation
            .inboxes
            .iter()
            .filter(|inbox| {
                !problems
                    .iter()
                    .any(|problem| problem.breaks_inserts_into(inbox.name()))
            })
            .map(|inbox| (inbox, activity_of(inbox, observation, statistics)))
            .collect();
        self.prepare_check(&inboxes);
        // A lock would make the read from all shards fail before the lock itself is reported.
        inboxes.retain(|(inbox, _)| !blockages.is_locked(inbox.parent.oid));
        // In a fixed order, the time budget would always run out before the same inboxes.
        fastrand::shuffle(&mut inboxes);

        let start = Instant::now();
        for (inbox, activity) in inboxes {
            if start.elapsed() >= self.budget {
                break;
            }
            let now = observation.now;
            match citus::reach_all_shards(session, &inbox.parent, now).await {
                Ok(()) => {
                    let result = self.test_inbox(session, inbox, now).await;
                    self.record(inbox.name(), activity, result)?;
                }
                Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                Err(error) => self.record_failure(inbox.name(), Failure::Inserts(error)),
            }
        }
        self.watch_commits(session, observation).await
    }

    /// Finds out whether messages are being committed to the inboxes whose test has failed.
    async fn watch_commits(
        &mut self,
        session: &mut Session,
        observation: &Observation,
    ) -> Result<()> {
        let mut inboxes = Vec::new();
        for inbox in &observation.inboxes {
            if self.commits_of(inbox).is_some() {
                inboxes.push(inbox.clone());
            }
        }

        let now = observation.now;
        let start = Instant::now();
        let mut counters = StatisticsByTable::new();
        while !inboxes.is_empty() {
            statistics::update(session, &mut counters, &inboxes, now, Refresh::Everything).await?;
            let is_time_over = start.elapsed() >= WATCH_TIME;
            inboxes.retain(|inbox| {
                self.commits_of(inbox).is_some_and(|commits| {
                    commits.note(committed_rows(inbox, &counters), now);
                    if is_time_over {
                        commits.conclude();
                    }
                    commits.is_undecided()
                })
            });
            if !inboxes.is_empty() {
                sleep(WATCH_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn commits_of(&mut self, inbox: &Inbox) -> Option<&mut Commits> {
        match self.failed.get_mut(inbox.name())? {
            Failure::Test(_, commits) => Some(commits),
            Failure::Inserts(_) | Failure::Redeliveries(_) => None,
        }
    }

    /// Ends the schedules that are due, and forgets the results of all other inboxes than these. An
    /// old failure must not outlive its inbox, or be reported beside a newer cause.
    fn prepare_check(&mut self, inboxes: &[(&Inbox, Activity)]) {
        let activities: HashMap<&QualifiedName, Activity> = inboxes
            .iter()
            .map(|(inbox, activity)| (inbox.name(), *activity))
            .collect();
        self.failed.retain(|name, _| activities.contains_key(name));
        self.unproven
            .retain(|name, _| activities.contains_key(name));
        self.schedules.retain(|name, schedule| {
            activities
                .get(name)
                .is_some_and(|activity| !schedule.advance(*activity))
        });
        self.tested_tablespaces.clear();
    }

    /// If a test is due, checks for free disk space, and sends a test insert if this session may.
    async fn test_inbox(
        &mut self,
        session: &mut Session,
        inbox: &Inbox,
        now: DateTime<Utc>,
    ) -> Result<TestOutcome> {
        let may_end_gap = inbox.has_failed_test && may_test(session, inbox);
        if self.schedules.contains_key(inbox.name()) && !may_end_gap {
            return Ok(TestOutcome::NotDue);
        }

        let tablespace = &inbox.parent.tablespace;
        let mut disk = Ok(());
        if !self.tested_tablespaces.contains(tablespace) {
            disk = test_disk(session, tablespace.as_ref()).await;
        }
        if disk.is_ok() {
            self.tested_tablespaces.insert(tablespace.clone());
        }

        if !may_test(session, inbox) {
            return disk.and(Ok(TestOutcome::Passed));
        }
        let result = test_and_record(session, inbox, now).await;
        self.has_ended_gap |= result.as_ref().is_ok_and(|it| it.ends_gap(inbox));
        // The disk may be full only for temporary files, which must not hide an accepted duplicate.
        match result {
            Err(error) if error.kind == ErrorKind::AcceptedTwice => Err(error),
            result => disk.and(result),
        }
    }

    /// Stores the result of a test. Fails if the database is unreachable.
    fn record(
        &mut self,
        name: &QualifiedName,
        activity: Activity,
        result: Result<TestOutcome>,
    ) -> Result<()> {
        let schedule = TestSchedule::after_test(activity);
        if !matches!(result, Ok(TestOutcome::NotDue)) {
            self.unproven.remove(name);
        }
        match result {
            Ok(TestOutcome::NotDue) => {}
            // The next check tries again, so an earlier failure stands until then.
            Ok(TestOutcome::Interrupted(error)) => {
                self.schedules.remove(name);
                self.unproven.insert(name.clone(), error);
            }
            // This can last for ever, and must not keep a failure that has been cured.
            Ok(TestOutcome::Inconclusive(error)) => {
                self.schedules.insert(name.clone(), schedule);
                self.failed.remove(name);
                self.unproven.insert(name.clone(), error);
            }
            Ok(TestOutcome::Passed) => {
                self.schedules.insert(name.clone(), schedule);
                self.failed.remove(name);
            }
            // This can last until the rows expire, so it is not tested in each check.
            Ok(TestOutcome::RedeliveriesFail(error)) => {
                self.schedules.insert(name.clone(), schedule);
                self.failed
                    .insert(name.clone(), Failure::Redeliveries(error));
            }
            Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
            Err(error) if error.kind == ErrorKind::AcceptedTwice => {
                self.record_failure(name, Failure::Inserts(error));
            }
            Err(error) => {
                let commits = match self.failed.remove(name) {
                    Some(Failure::Test(_, commits)) => commits,
                    Some(_) | None => Commits::new(activity.at),
                };
                self.record_failure(name, Failure::Test(error, commits));
            }
        }
        Ok(())
    }

    /// Stores a failure, and makes the test due in the next check.
    fn record_failure(&mut self, name: &QualifiedName, failure: Failure) {
        self.schedules.remove(name);
        self.failed.insert(name.clone(), failure);
    }
}

fn activity_of(
    inbox: &Inbox,
    observation: &Observation,
    statistics: &StatisticsByTable,
) -> Activity {
    Activity {
        at: observation.now,
        rows: committed_rows(inbox, statistics).unwrap_or_default(),
        rollbacks: observation.server.rollbacks,
    }
}

/// The rows of the inbox by PostgreSQL's statistics. `None` if they lack all of its partitions.
fn committed_rows(inbox: &Inbox, statistics: &StatisticsByTable) -> Option<i64> {
    let partitions = inbox
        .attached()
        .filter_map(|partition| statistics.get(&partition.oid));
    partitions
        .map(|partition| partition.live)
        .reduce(i64::saturating_add)
}
