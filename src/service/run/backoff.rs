//! Decides when a later run tries failed work again. Retries within a run are in
//! `postgres/retries.rs`.
//!
//! The service repeats a run after [`NEXT_RUN`]. A step whose failed attempt was expensive sits out
//! those runs, with exponential backoff. Otherwise a filter table that does not fit on the disk
//! would fill the disk every minute. Retry times are stored with the run, so they survive a
//! restart. Manual runs ignore them.

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};

use crate::service::{
    error::{Error, ErrorKind},
    inbox::Inbox,
    plan::Step,
    postgres::{Properties, StepRecord, ddl::lock_limits, steps, store::runs::Retry},
};

/// If a run did not fix what it was started for, the service starts the next one after this delay.
pub(crate) const NEXT_RUN: Duration = Duration::from_secs(60);

/// More doublings would only exceed the longest backoff, and could overflow.
const MAX_DOUBLINGS: u32 = 10;

const FIRST_BACKOFF: TimeDelta = TimeDelta::minutes(2);
const LONGEST_BACKOFF: TimeDelta = TimeDelta::hours(2);

/// The longest backoff for steps that scan no partitions. Inserts may need them, as with an attach.
const LONGEST_URGENT_BACKOFF: TimeDelta = TimeDelta::minutes(8);

/// A step that timed out faster than this only waited for a lock, so it gets no backoff.
const LONG_ATTEMPT: Duration = Duration::from_secs(60);

/// After a failed wait for a lock has blocked consumers, the service backs off for this many lock
/// timeouts. Consumers are then blocked for less than 2% of the time.
const TIMEOUTS_PER_BLOCKING_WAIT: u32 = 60;

/// When to retry a failed step. `None` if the attempt was cheap, so the next run may retry it.
pub(crate) fn retry_after_failure(
    step: &Step,
    inbox: &Inbox,
    error: &Error,
    took: Duration,
    last_run: &[StepRecord],
    now: DateTime<Utc>,
) -> Option<Retry> {
    let properties = steps::properties(&step.action, inbox);
    let earlier_failures = find_retry(step, last_run).map_or(0, |(_, retry)| retry.failures);

    let after_cost = was_costly(&properties, error, took).then(|| {
        let longest = if properties.reads_whole_partitions {
            LONGEST_BACKOFF
        } else {
            LONGEST_URGENT_BACKOFF
        };
        now + longest.min(FIRST_BACKOFF * 2_i32.pow(earlier_failures.min(MAX_DOUBLINGS)))
    });
    let after_blocking = error
        .has_blocked_consumers
        .then(|| now + lock_limits::short_timeout(inbox) * TIMEOUTS_PER_BLOCKING_WAIT);

    Some(Retry {
        failures: earlier_failures.saturating_add(1),
        at: after_cost.max(after_blocking)?,
    })
}

/// Whether a failed attempt may have done so much work that it should not be repeated every minute.
fn was_costly(properties: &Properties, error: &Error, took: Duration) -> bool {
    match error.kind {
        ErrorKind::Busy => took >= LONG_ATTEMPT,
        // The server finds a row that violates a bound or a key by scanning for it.
        ErrorKind::InvalidData => true,
        // Any other error, such as a full disk, can come at the end of a scan.
        _ => properties.reads_whole_partitions,
    }
}

/// Returns the step's last failure if its backoff has not ended yet.
pub(crate) fn failure_in_backoff<'a>(
    step: &Step,
    last_run: &'a [StepRecord],
    now: DateTime<Utc>,
) -> Option<&'a StepRecord> {
    let (record, _) = find_retry(step, last_run)?;
    is_in_backoff(record, now).then_some(record)
}

pub(super) fn is_in_backoff(record: &StepRecord, now: DateTime<Utc>) -> bool {
    // Ignore a retry time beyond the longest backoff: it was set by a clock that was ahead.
    let is_pending = |retry: Retry| now < retry.at && retry.at <= now + LONGEST_BACKOFF;
    record.retry.is_some_and(is_pending)
}

/// Finds the record of the same step that has a retry time, and returns it with that retry.
fn find_retry<'a>(step: &Step, records: &'a [StepRecord]) -> Option<(&'a StepRecord, Retry)> {
    records
        .iter()
        .filter(|record| record.step.inbox == step.inbox && record.step.action == step.action)
        .find_map(|record| Some((record, record.retry?)))
}
