//! Decides when an inbox that has passed its test insert is tested again. Some faults, such as a
//! full disk, change nothing in the catalog, and show only in that messages stop arriving.

use chrono::{DateTime, TimeDelta, Utc};

/// The longest time between two tests.
const MAX_INTERVAL: TimeDelta = TimeDelta::minutes(10);

/// A test leaves dead rows, so an inbox with occasional messages is not tested after each one.
const MIN_INTERVAL: TimeDelta = TimeDelta::minutes(1);

/// What a health check has read about the traffic of an inbox. A test that passes changes neither
/// counter, so it never causes the next one.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Activity {
    pub(super) at: DateTime<Utc>,
    /// The committed rows of the inbox.
    pub(super) rows: i64,
    /// The transactions in the whole database that were rolled back, as after a failed insert.
    pub(super) rollbacks: i64,
}

pub(super) struct TestSchedule {
    last_test: Activity,
    last_check: Activity,
}

impl TestSchedule {
    pub(super) fn after_test(activity: Activity) -> Self {
        Self {
            last_test: activity,
            last_check: activity,
        }
    }

    /// Records the activity at a health check, and returns whether a test is due. It is due:
    ///
    /// 1. ten minutes after the last one, or if the clock was set back;
    /// 2. after one minute, if no message has arrived since the last check, although messages have
    ///    arrived or transactions have failed since the last test.
    pub(super) fn advance(&mut self, now: Activity) -> bool {
        let is_receiving = now.rows > self.last_check.rows;
        let was_busy = now.rows != self.last_test.rows || now.rollbacks != self.last_test.rollbacks;
        self.last_check = now;

        let interval = if was_busy && !is_receiving {
            MIN_INTERVAL
        } else {
            MAX_INTERVAL
        };
        !(TimeDelta::zero()..interval).contains(&(now.at - self.last_test.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_is_due_when_traffic_stops_and_at_least_every_ten_minutes() {
        // Each check has the seconds since the test, and the rows and the rollbacks since then.
        for (case, checks, first_due) in [
            ("idle", [(60, 0, 0), (599, 0, 0), (600, 0, 0)], 600),
            ("busy", [(60, 1, 1), (599, 2, 2), (600, 3, 3)], 600),
            ("stops", [(60, 1, 0), (70, 1, 0), (80, 1, 0)], 70),
            ("stops early", [(10, 1, 0), (59, 1, 0), (60, 1, 0)], 60),
            ("only failures", [(60, 0, 0), (70, 0, 1), (80, 0, 2)], 70),
            ("clock set back", [(0, 0, 0), (10, 0, 0), (-1, 0, 0)], -1),
        ] {
            let start = Activity::default();
            let mut schedule = TestSchedule::after_test(start);
            let due = checks.into_iter().find(|&(seconds, rows, rollbacks)| {
                schedule.advance(Activity {
                    at: start.at + TimeDelta::seconds(seconds),
                    rows,
                    rollbacks,
                })
            });
            assert_eq!(due.map(|check| check.0), Some(first_due), "{case}");
        }
    }
}
