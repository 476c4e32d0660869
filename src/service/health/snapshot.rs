//! The result of one health check. `GET /v1/status`, the web UI, metrics and CLI all show it.

use std::{cmp::Reverse, collections::BTreeMap};

use chrono::{DateTime, Utc};
use serde::Serialize;
use utoipa::ToSchema;

use super::{InboxView, Problem, ProblemKind, Status, blockages, problem};
use crate::clock;
use crate::service::{
    format,
    history::{Coverage, SeenProblems},
    inbox::{Advice, QualifiedName, Scope},
    postgres::{Event, Pause, RunRecord},
};

/// The state of all inboxes.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
pub(crate) struct Snapshot {
    /// The overall health status: the severity of the worst problem, or `healthy` if there is none.
    pub(crate) status: Status,
    /// When the database was last read, by the database's clock. `null` if it was never read.
    pub(crate) observed_at: Option<DateTime<Utc>>,
    /// True if the latest health check could not read the database, so this data is out of date.
    pub(crate) stale: bool,
    /// The current problems, the most severe first. A cause that affects several inboxes is
    /// reported as one problem.
    pub(crate) problems: Vec<Problem>,
    /// Suggested changes that would reduce the server's work. They do not affect the health status.
    pub(crate) advice: Vec<Advice>,
    /// The inboxes, sorted by name.
    pub(crate) inboxes: Vec<InboxView>,
    /// The inboxes that the health check may not test with an insert, or whose last test insert
    /// has ended without a result.
    #[schema(value_type = Vec<String>)]
    pub(crate) untested: Vec<QualifiedName>,
    /// For each of the untested inboxes, its name and the reason.
    #[schema(value_type = BTreeMap<String, String>)]
    pub(crate) untested_reasons: BTreeMap<QualifiedName, String>,
    /// The inboxes that this process may not test, although another one may.
    #[serde(skip)]
    pub(crate) untestable: Vec<QualifiedName>,
    /// The inboxes whose sequences this check could not compare with their ids.
    #[serde(skip)]
    pub(crate) unchecked_sequences: Vec<QualifiedName>,
    /// The last maintenance run that has finished, even if it took no steps.
    pub(crate) last_run: Option<RunRecord>,
    /// The service's cron pattern, in UTC. `null` on the command line, which cannot know it.
    pub(crate) schedule: Option<String>,
    /// The time of the service's next scheduled run. During a pause, it is the first one after the
    /// pause. `null` on the command line.
    pub(crate) next_run_at: Option<DateTime<Utc>>,
    /// When the current maintenance pause ends, and its reason. `null` if there is no pause.
    pub(crate) paused: Option<Pause>,
    /// The latest events in the history, newest first.
    pub(crate) events: Vec<Event>,
}

impl Snapshot {
    /// The number of events that a snapshot has.
    pub(crate) const EVENTS: u8 = 8;

    /// Returns the problems in the form that the history records. `scope` names the inboxes that
    /// were checked, so that problems of other inboxes are not recorded as ended.
    pub(crate) fn seen_problems(&self, scope: Scope) -> SeenProblems {
        let problems = self.problems.iter().flat_map(Problem::rows).collect();
        // The database was not read, so no problem may be recorded as ended.
        if self.stale {
            return SeenProblems {
                at: clock::now(),
                problems,
                coverage: Coverage::Nothing,
            };
        }

        // If this process may not send a test insert, it must not end the problem that another
        // process has recorded for a failed one.
        let tests = self.untestable.iter().flat_map(|inbox| {
            [Status::Warning, Status::Failing]
                .map(|severity| problem::key(ProblemKind::TestInsert, severity, Some(inbox)))
        });
        let sequences = self
            .unchecked_sequences
            .iter()
            .map(|inbox| problem::key(ProblemKind::Sequence, Status::Failing, Some(inbox)));
        let except = tests.chain(sequences).collect();
        SeenProblems {
            at: self.observed_at.unwrap_or_else(clock::now),
            problems,
            coverage: Coverage::Problems { scope, except },
        }
    }

    /// Like [`Self::seen_problems`], for a single check. It cannot tell a blockage from a short
    /// wait, or its end from a consumer's pause, so it neither opens nor closes one.
    pub(crate) fn seen_problems_without_blockages(&self, scope: Scope) -> SeenProblems {
        let keys = Vec::from_iter(
            self.inboxes
                .iter()
                .flat_map(|inbox| blockages::keys(&inbox.name)),
        );
        let mut seen = self.seen_problems(scope);
        seen.problems.retain(|problem| !keys.contains(&problem.key));
        if let Coverage::Problems { except, .. } = &mut seen.coverage {
            except.extend(keys);
        }
        seen
    }

    /// Says why inboxes are untested, with one text for each reason. `None` selects all inboxes.
    pub(crate) fn untested_notes(&self, only: Option<&QualifiedName>) -> Vec<String> {
        let mut by_reason: BTreeMap<&String, Vec<&QualifiedName>> = BTreeMap::new();
        for (inbox, reason) in &self.untested_reasons {
            if only.is_none_or(|name| name == inbox) {
                by_reason.entry(reason).or_default().push(inbox);
            }
        }
        let note = |(reason, inboxes): (&String, Vec<_>)| {
            format!(
                "inboxd has not tested whether inserts work and duplicates are detected in {}. \
                 {reason}",
                format::list(&inboxes)
            )
        };
        by_reason.into_iter().map(note).collect()
    }

    /// Adds a problem of the service's runs. It replaces the warnings about overdue partitions,
    /// which it explains.
    pub(crate) fn add_scheduler_problem(&mut self, problem: Problem) {
        self.problems.retain(|other| {
            other.kind != ProblemKind::OverduePartition || other.is_stuck_removal()
        });
        self.add_problem(problem);
    }

    /// Adds a problem, and updates the status.
    pub(crate) fn add_problem(&mut self, problem: Problem) {
        // The sort is stable, so the new problem comes first among those of its severity.
        self.problems.insert(0, problem);
        self.problems
            .sort_by_key(|problem| Reverse(problem.severity));
        self.status = Status::of(&self.problems);
        if !self.stale {
            for inbox in &mut self.inboxes {
                inbox.status = Status::of_inbox(&inbox.name, &self.problems);
            }
        }
    }
}
