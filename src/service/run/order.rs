//! Decides in which order a run takes the due steps of its inboxes.
//!
//! Once a failed wait for a lock has blocked consumers, a run skips most steps that could block
//! them again, even for another inbox: see rule 8 in `rules.rs`. The inbox whose wait has failed
//! therefore goes last in the next run. Otherwise the others might never be maintained.

use chrono::{DateTime, Utc};

use crate::service::{
    error::ErrorKind,
    inbox::QualifiedName,
    plan::{Phase, Step},
    postgres::StepRecord,
};

/// The place of an inbox among those that the last run has left waiting for their locks.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// Set if the inbox has had its turn, and has blocked consumers in vain.
    retry_at: Option<DateTime<Utc>>,
    position_in_last_run: usize,
}

/// Steps are sorted by their phase, with one exception. An inbox that was left waiting adds and
/// removes its partitions after the other inboxes have done both. Such inboxes keep their order of
/// the last run, but the one that has failed goes last.
pub(super) fn sort_key(step: &Step, last_run: &[StepRecord]) -> impl Ord + use<> {
    let place = match step.phase {
        Phase::Provide | Phase::Open | Phase::Remove => place_in_queue(&step.inbox, last_run),
        _ => None,
    };
    let runs_in = if place.is_some() {
        Phase::Remove
    } else {
        step.phase
    };
    (runs_in, place, step.phase)
}

fn place_in_queue(inbox: &QualifiedName, last_run: &[StepRecord]) -> Option<Place> {
    let is_waiting = |record: &StepRecord| {
        record.step.inbox == *inbox
            && record.step.phase.locks_related_tables()
            && record.retry.is_some()
            && record
                .error()
                .is_some_and(|error| error.kind == ErrorKind::Busy)
    };
    let position_in_last_run = last_run.iter().position(is_waiting)?;
    let retry_at = last_run
        .iter()
        .filter(|record| is_waiting(record) && record.has_blocked_consumers())
        .filter_map(|record| Some(record.retry?.at))
        .max();
    Some(Place {
        retry_at,
        position_in_last_run,
    })
}
