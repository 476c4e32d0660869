//! Decides whether consumers keep committing messages to an inbox whose test fails.
//!
//! Only messages that are counted after the first failed test are evidence, because the test may
//! have found a fault that has just begun.

use std::ops::Range;

use chrono::{DateTime, TimeDelta, Utc};

/// Messages count as arriving for at most this long after the last one.
const MAX_SILENCE: TimeDelta = TimeDelta::minutes(1);

/// PostgreSQL can count a commit this late, so it may be from before the fault. The permitted
/// silence therefore begins at this value, and grows with the age of the failure.
const MIN_SILENCE: TimeDelta = TimeDelta::seconds(10);

/// What the health checks have seen of an inbox's messages since its test began to fail.
#[derive(Debug, Clone)]
pub(super) struct Commits {
    failing_since: DateTime<Utc>,
    /// The committed rows at the last reading.
    rows: Option<i64>,
    state: State,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    /// No recent message is known, and the health check should watch for one before it reports.
    Undecided,
    /// Messages count as arriving during this period.
    Arriving(Range<DateTime<Utc>>),
    Stopped,
}

impl Commits {
    pub(super) fn new(failing_since: DateTime<Utc>) -> Self {
        Self {
            failing_since,
            rows: None,
            state: State::Undecided,
        }
    }

    /// Records the number of committed rows, which is `None` if it could not be read.
    pub(super) fn note(&mut self, rows: Option<i64>, now: DateTime<Utc>) {
        if self.rows.is_some() && rows > self.rows {
            let silence = (now - self.failing_since).clamp(MIN_SILENCE, MAX_SILENCE);
            self.state = State::Arriving(now..now + silence);
        } else if matches!(&self.state, State::Arriving(period) if !period.contains(&now)) {
            self.state = State::Undecided;
        }
        self.rows = rows.or(self.rows);
    }

    /// Ends the watch of one health check. If that has seen no message, later checks need none.
    pub(super) fn conclude(&mut self) {
        if self.is_undecided() {
            self.state = State::Stopped;
        }
    }

    pub(super) fn is_undecided(&self) -> bool {
        self.state == State::Undecided
    }

    pub(super) fn are_arriving(&self) -> bool {
        matches!(self.state, State::Arriving(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_count_as_arriving_only_while_the_rows_keep_growing_after_the_failure() {
        // Each check has the seconds since the first failure, and the rows at that time.
        type Check = (i64, i64);
        let cases: [(&str, &[Check], bool); 8] = [
            ("only earlier messages", &[(0, 9), (5, 9)], false),
            ("a new message", &[(0, 9), (5, 10)], true),
            ("one counted late", &[(0, 9), (5, 10), (15, 10)], false),
            ("a short silence", &[(0, 9), (100, 10), (159, 10)], true),
            (
                "a minute of silence",
                &[(0, 9), (100, 10), (160, 10)],
                false,
            ),
            ("a return", &[(0, 9), (100, 9), (900, 10)], true),
            ("a partition is dropped", &[(0, 9), (5, 2), (9, 3)], true),
            ("clock set back", &[(0, 9), (100, 10), (50, 10)], false),
        ];
        for (case, checks, are_arriving) in cases {
            let start = DateTime::default();
            let mut commits = Commits::new(start);
            for &(seconds, rows) in checks {
                commits.note(Some(rows), start + TimeDelta::seconds(seconds));
                commits.conclude();
            }
            assert_eq!(commits.are_arriving(), are_arriving, "{case}");
        }
    }
}
