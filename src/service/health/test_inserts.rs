//! Decides which inboxes get a test insert in a health check, and remembers the results.
//!
//! A test that passed is repeated after a change of the catalog, after a run, and according to its
//! [`TestSchedule`]. A failed test is repeated in each check.

use std::{
    collections::{BTreeSet, HashMap},
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};

use super::{
    Problem, Status,
    test_schedule::{Activity, TestSchedule},
};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Identifier, Inbox, QualifiedName},
    postgres::{
        Session,
        catalog::statistics::StatisticsByTable,
        citus,
        test_insert::{TestOutcome, may_test, test_disk, test_insert},
    },
    run::Observation,
};

/// What the test of an inbox has found.
#[derive(Clone)]
pub(super) enum Failure {
    Inserts(Error),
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
}

impl TestInserts {
    pub(super) fn new(budget: Duration) -> Self {
        Self {
            budget,
            schedules: HashMap::new(),
            tested_tablespaces: BTreeSet::new(),
            failed: HashMap::new(),
        }
    }

    /// Makes the test of every inbox due again.
    pub(super) fn make_all_due(&mut self) {
        self.schedules.clear();
    }

    /// Sends the tests that are due. An inbox that is failing for another reason gets none.
    ///
    /// A failed test is stored in `failed`. Only an unreachable database is returned as an error.
    pub(super) async fn send_due(
        &mut self,
        session: &mut Session,
        observation: &Observation,
        statistics: &StatisticsByTable,
        problems: &[Problem],
    ) -> Result<()> {
        let mut inboxes: Vec<(&Inbox, Activity)> = observation
            .inboxes
            .iter()
            .filter(|inbox| Status::of_inbox(inbox.name(), problems) != Status::Failing)
            .map(|inbox| (inbox, activity_of(inbox, observation, statistics)))
            .collect();
        self.prepare_check(&inboxes);
        // In a fixed order, the time budget would always run out before the same inboxes.
        fastrand::shuffle(&mut inboxes);

        let start = Instant::now();
        for (inbox, activity) in inboxes {
            if start.elapsed() >= self.budget {
                break;
            }
            let result = self.test_inbox(session, inbox, observation.now).await;
            self.record(inbox.name(), activity, result)?;
        }
        Ok(())
    }

    /// Ends the schedules that are due, and forgets the results of all other inboxes than these. An
    /// old failure must not outlive its inbox, or be reported beside a newer cause.
    fn prepare_check(&mut self, inboxes: &[(&Inbox, Activity)]) {
        let activities: HashMap<&QualifiedName, Activity> = inboxes
            .iter()
            .map(|(inbox, activity)| (inbox.name(), *activity))
            .collect();
        self.failed.retain(|name, _| activities.contains_key(name));
        self.schedules.retain(|name, schedule| {
            activities
                .get(name)
                .is_some_and(|activity| !schedule.advance(*activity))
        });
        self.tested_tablespaces.clear();
    }

    /// Checks that the inbox's shards can be reached. If a test is due, also checks for free disk
    /// space, and sends a test insert if this session may.
    async fn test_inbox(
        &mut self,
        session: &mut Session,
        inbox: &Inbox,
        now: DateTime<Utc>,
    ) -> Result<TestOutcome> {
        citus::reach_all_shards(session, &inbox.parent, now).await?;
        if self.schedules.contains_key(inbox.name()) {
            return Ok(TestOutcome::Skipped);
        }

        let tablespace = &inbox.parent.tablespace;
        if !self.tested_tablespaces.contains(tablespace) {
            test_disk(session, tablespace.as_ref()).await?;
            self.tested_tablespaces.insert(tablespace.clone());
        }

        if !may_test(session, inbox) {
            return Ok(TestOutcome::Passed);
        }
        test_insert(session, inbox, now).await
    }

    /// Stores the result of a test. Fails if the database is unreachable.
    fn record(
        &mut self,
        name: &QualifiedName,
        activity: Activity,
        result: Result<TestOutcome>,
    ) -> Result<()> {
        let schedule = TestSchedule::after_test(activity);
        match result {
            Ok(TestOutcome::Skipped) => {}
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
            Err(error) => {
                self.schedules.remove(name);
                self.failed.insert(name.clone(), Failure::Inserts(error));
            }
        }
        Ok(())
    }
}

fn activity_of(
    inbox: &Inbox,
    observation: &Observation,
    statistics: &StatisticsByTable,
) -> Activity {
    let partitions = inbox.attached().filter_map(|day| statistics.get(&day.oid));
    Activity {
        at: observation.now,
        rows: partitions.map(|partition| partition.live).sum(),
        rollbacks: observation.server.rollbacks,
    }
}
