//! Decides when a later run tries failed work again. Retries within a run are in
//! `postgres/retries.rs`.
//!
//! The service repeats a run after [`NEXT_RUN`]. A step whose failed attempt was expensive sits out
//! those runs, with exponential backoff. Otherwise a filter table that does not fit on the disk
//! would fill the disk every minute. Retry times are stored with the run, so they survive a
//! restart. Manual runs ignore them.
//!
//! A repair that has succeeded without helping backs off too: see [`mark_after_failed_test`].

use std::time::Duration;

use chrono::{DateTime, TimeDelta, Utc};

use crate::service::{
    error::{Error, ErrorKind},
    inbox::Inbox,
    plan::Step,
    postgres::{
        Properties, StepRecord,
        ddl::lock_limits,
        steps,
        store::{
            marks::{Mark, Marks},
            runs::Retry,
        },
    },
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
        now + longest.min(backoff_after(earlier_failures))
    });
    let after_blocking = error
        .has_blocked_consumers
        .then(|| now + lock_limits::short_timeout(inbox) * TIMEOUTS_PER_BLOCKING_WAIT);

    Some(Retry {
        failures: earlier_failures.saturating_add(1),
        at: after_cost.max(after_blocking)?,
    })
}

/// Decides whether a test insert that was accepted as new marks the guard, which causes a repair.
///
/// 1. A failure marks it at once if the test has not failed in the last two hours.
/// 2. Any other failure does so only two minutes after the last mark. That time doubles with each
///    further mark, up to two hours. It never does so during a pause, when no repair would follow.
///
/// The mark waits and not the repair, because no test is made, and no partition is opened or
/// closed, while it stands.
pub(super) fn mark_after_failed_test(marks: &Marks, is_paused: bool) -> Option<Mark> {
    let is_recent = |at: DateTime<Utc>| marks.now - at < LONGEST_BACKOFF;
    match marks.last_at {
        Some(last_at) if marks.failing_until.is_some_and(is_recent) => {
            let backoff = backoff_after(marks.count.saturating_sub(1));
            (marks.now >= last_at + backoff && !is_paused).then_some(Mark::Repeated)
        }
        Some(_) | None => Some(Mark::First),
    }
}

fn backoff_after(earlier_failures: u32) -> TimeDelta {
    LONGEST_BACKOFF.min(FIRST_BACKOFF * 2_i32.pow(earlier_failures.min(MAX_DOUBLINGS)))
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The minutes at which a test that is sent every minute marks the guard.
    fn minutes_of_marks(minutes: i64, is_failing: fn(i64) -> bool) -> Vec<i64> {
        let mut marks = Marks::default();
        let mut found = Vec::new();
        for minute in (0..minutes).filter(|minute| is_failing(*minute)) {
            marks.now = DateTime::UNIX_EPOCH + TimeDelta::minutes(minute);
            if let Some(mark) = mark_after_failed_test(&marks, false) {
                marks.count = match mark {
                    Mark::First => 1,
                    Mark::Repeated => marks.count + 1,
                };
                marks.last_at = Some(marks.now);
                found.push(minute);
            }
            marks.failing_until = Some(marks.now);
        }
        found
    }

    #[test]
    fn the_time_between_marks_doubles_from_two_minutes_to_two_hours_and_stays_there() {
        let marks = minutes_of_marks(100_000, |_| true);
        assert_eq!(marks[..9], [0, 2, 6, 14, 30, 62, 126, 246, 366]);
        assert!(marks[6..].windows(2).all(|pair| pair[1] - pair[0] == 120));
    }

    #[test]
    fn a_test_that_passes_now_and_then_does_not_restart_the_backoff() {
        let marks = minutes_of_marks(300, |minute| minute % 2 == 0);
        assert_eq!(marks, [0, 2, 6, 14, 30, 62, 126, 246]);
    }

    #[test]
    fn the_backoff_starts_afresh_after_two_hours_without_a_failure() {
        let after_119_minutes = minutes_of_marks(135, |minute| !(7..125).contains(&minute));
        assert_eq!(after_119_minutes, [0, 2, 6, 125]);
        let after_120_minutes = minutes_of_marks(135, |minute| !(7..126).contains(&minute));
        assert_eq!(after_120_minutes, [0, 2, 6, 126, 128, 132]);
    }

    #[test]
    fn a_gap_without_a_recorded_mark_gets_its_first_one_at_once() {
        let mut marks = Marks::default();
        marks.failing_until = Some(marks.now);
        assert_eq!(mark_after_failed_test(&marks, false), Some(Mark::First));
    }
}
