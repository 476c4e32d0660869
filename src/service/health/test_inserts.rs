//! Decides which inboxes get a test insert in a health check, and remembers the results.
//!
//! A test that passed is repeated only after a change of the catalog or a run. A failed test is
//! repeated in each check.

use std::{
    collections::{HashMap, HashSet},
    time::{Duration, Instant},
};

use chrono::{DateTime, Utc};

use super::{Problem, Status};
use crate::service::{
    error::{Error, ErrorKind, Result},
    inbox::{Inbox, QualifiedName},
    postgres::{
        Session, citus,
        test_insert::{TestOutcome, may_test, test_insert},
    },
    run::Observation,
};

pub(super) struct TestInserts {
    /// The time budget of one check. Inboxes that are left untested wait for the next check.
    budget: Duration,
    passed: HashSet<QualifiedName>,
    pub(super) failed: HashMap<QualifiedName, Error>,
}

impl TestInserts {
    pub(super) fn new(budget: Duration) -> Self {
        Self {
            budget,
            passed: HashSet::new(),
            failed: HashMap::new(),
        }
    }

    /// Makes the test of every inbox due again.
    pub(super) fn make_all_due(&mut self) {
        self.passed.clear();
    }

    /// Sends the tests that are due. An inbox that is failing for another reason gets none.
    ///
    /// A failed test is stored in `failed`. Only an unreachable database is returned as an error.
    pub(super) async fn send_due(
        &mut self,
        session: &mut Session,
        observation: &Observation,
        problems: &[Problem],
    ) -> Result<()> {
        let mut inboxes: Vec<&Inbox> = observation
            .inboxes
            .iter()
            .filter(|inbox| Status::of_inbox(inbox.name(), problems) != Status::Failing)
            .collect();
        // An old failure must not outlive the inbox, or be reported beside a newer cause.
        self.failed
            .retain(|name, _| inboxes.iter().any(|inbox| inbox.name() == name));
        // In a fixed order, the time budget would always run out before the same inboxes.
        fastrand::shuffle(&mut inboxes);

        let start = Instant::now();
        for inbox in inboxes {
            if start.elapsed() >= self.budget {
                break;
            }
            match self.test_inbox(session, inbox, observation.now).await {
                Ok(TestOutcome::Skipped) => {}
                Ok(TestOutcome::Passed) => {
                    self.failed.remove(inbox.name());
                    self.passed.insert(inbox.name().clone());
                }
                Err(error) if error.kind == ErrorKind::Unreachable => return Err(error),
                Err(error) => {
                    self.failed.insert(inbox.name().clone(), error);
                }
            }
        }
        Ok(())
    }

    /// Checks that the inbox's shards can be reached, and sends a test insert if one is due.
    /// If none is due, or this session may not send one, reachable shards count as a pass.
    async fn test_inbox(
        &self,
        session: &mut Session,
        inbox: &Inbox,
        now: DateTime<Utc>,
    ) -> Result<TestOutcome> {
        citus::reach_all_shards(session, &inbox.parent, now).await?;
        if self.passed.contains(inbox.name()) || !may_test(session, inbox) {
            return Ok(TestOutcome::Passed);
        }
        test_insert(session, inbox, now).await
    }
}
