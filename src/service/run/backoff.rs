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
    plan::Step,
    postgres::{Properties, StepRecord, store::runs::Retry},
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

/// When to retry a failed step. `None` if the attempt was cheap, so the next run may retry it.
pub(crate) fn retry_after_failure(
    step: &Step,
    properties: &Properties,
    error: &Error,
    took: Duration,
    last_run: &[StepRecord],
    now: DateTime<Utc>,
) -> Option<Retry> {
    if !was_costly(properties, error, took) {
        return None;
    }

    let longest = if properties.reads_whole_days {
        LONGEST_BACKOFF
    } else {
        LONGEST_URGENT_BACKOFF
    };
    let earlier_failures = find_retry(step, last_run).map_or(0, |(_, retry)| retry.failures);
    let backoff = FIRST_BACKOFF * 2_i32.pow(earlier_failures.min(MAX_DOUBLINGS));
    Some(Retry {
        failures: earlier_failures.saturating_add(1),
        at: now + backoff.min(longest),
    })
}

/// Whether a failed attempt may have done so much work that it should not be repeated every minute.
fn was_costly(properties: &Properties, error: &Error, took: Duration) -> bool {
    match error.kind {
        ErrorKind::Busy => took >= LONG_ATTEMPT,
        // The server finds a row that violates a bound or a key by scanning for it.
        ErrorKind::InvalidData => true,
        // Any other error, such as a full disk, can come at the end of a scan.
        _ => properties.reads_whole_days,
    }
}

/// Returns the step's last failure if its backoff has not ended yet.
pub(crate) fn failure_in_backoff<'a>(
    step: &Step,
    last_run: &'a [StepRecord],
    now: DateTime<Utc>,
) -> Option<&'a StepRecord> {
    let (record, retry) = find_retry(step, last_run)?;
    // Ignore a retry time beyond the longest backoff: it was set by a clock that was ahead.
    (now < retry.at && retry.at <= now + LONGEST_BACKOFF).then_some(record)
}

/// Finds the record of the same step that has a retry time, and returns it with that retry.
fn find_retry<'a>(step: &Step, records: &'a [StepRecord]) -> Option<(&'a StepRecord, Retry)> {
    records
        .iter()
        .filter(|record| record.step.inbox == step.inbox && record.step.action == step.action)
        .find_map(|record| Some((record, record.retry?)))
}
