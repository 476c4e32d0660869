//! What a watch has seen of the consumers, before the conversion and after it.

use std::{collections::BTreeSet, time::Duration};

use serde::Deserialize;

use super::breaking_statements::BreakingKind;
use crate::service::{format, inbox::Identifier};

/// Even the busiest consumers can pause this long, for example to connect again.
const USUAL_PAUSE: Duration = Duration::from_secs(5);

/// A pause can be longer than any that the watch has seen, but rarely by this factor.
const PAUSE_FACTOR: u32 = 4;

#[derive(Default)]
pub(crate) struct Traffic {
    pub(super) elapsed: Duration,
    pub(super) inserts: i64,
    /// The number of updates and deletes.
    others: i64,
    pub(super) has_updates: bool,
    /// The value of `elapsed` when the last insert was seen.
    last_insert: Duration,
    /// The longest time that passed before an insert, since the previous one or since the start.
    longest_pause: Duration,
    /// The statements that would break, with the roles that sent them.
    pub(super) breaking: BTreeSet<(Identifier, BreakingKind)>,
}

/// What has become of the inserts since the conversion.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Outcome {
    Committed,
    RolledBack,
    StillOpen,
    OnlyDuplicates,
    Silence,
}

/// Whether the consumers work with the new inbox, and otherwise the evidence.
pub(super) enum Confirmation {
    Confirmed,
    Unconfirmed(String),
    Stopped(&'static str),
}

/// A result of `pg_xact_status`.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TransactionStatus {
    Committed,
    Aborted,
    #[serde(rename = "in progress")]
    InProgress,
}

impl Outcome {
    /// `inserters` are transactions that were seen to insert a row.
    pub(super) fn of(insert_statements: i64, inserters: &[TransactionStatus]) -> Self {
        if inserters.contains(&TransactionStatus::Committed) {
            Self::Committed
        } else if inserters.contains(&TransactionStatus::Aborted) {
            Self::RolledBack
        } else if !inserters.is_empty() {
            Self::StillOpen
        } else if insert_statements > 0 {
            Self::OnlyDuplicates
        } else {
            Self::Silence
        }
    }
}

impl Traffic {
    /// Records the totals that were read `elapsed` after the start of the watch.
    pub(super) fn record(&mut self, elapsed: Duration, inserts: i64, others: i64) {
        if inserts != self.inserts {
            self.longest_pause = self.longest_pause.max(elapsed - self.last_insert);
            self.last_insert = elapsed;
        }
        self.elapsed = elapsed;
        self.inserts = inserts;
        self.others = others;
    }

    /// How long to wait for an insert after the adoption: as long as the rhythm of the inserts
    /// needs, and at most twice the watch.
    pub(super) fn max_silence(&self) -> Duration {
        let needed = self.longest_silence() * PAUSE_FACTOR;
        needed.max(USUAL_PAUSE).min(self.elapsed * 2)
    }

    /// Judges what has followed the conversion, in the light of this traffic before it.
    pub(super) fn judge(&self, outcome: Outcome) -> Confirmation {
        let doubt = match outcome {
            Outcome::Committed => return Confirmation::Confirmed,
            Outcome::RolledBack => {
                return Confirmation::Stopped(
                    "inserts were rolled back, and none was seen to commit",
                );
            }
            Outcome::Silence if self.is_silence_a_failure() => {
                return Confirmation::Stopped("no insert has succeeded");
            }
            Outcome::Silence => {
                "no insert has succeeded since the conversion, but this may be normal, because \
                 inserts were already infrequent before the conversion"
            }
            Outcome::StillOpen => {
                "the transactions that have inserted since the conversion are still open"
            }
            Outcome::OnlyDuplicates => {
                "the inserts since the conversion have added no row, as happens for duplicates"
            }
        };
        Confirmation::Unconfirmed(doubt.into())
    }

    /// Whether a silence of [`Self::max_silence`] shows that the adoption has stopped the inserts.
    /// It does not after a single batch, or after a job that has ended during the watch.
    fn is_silence_a_failure(&self) -> bool {
        // With `--ignore-statements`, the watch may have seen inserts that are bound to fail now.
        let has_failing_inserts = self.breaking.iter().any(|(_, kind)| kind.is_insert());
        // A rhythm needs at least two periods within the watch.
        let has_rhythm = self.longest_silence() * 2 <= self.elapsed;
        // A job has ended if the final silence is much longer than its earlier pauses.
        let has_ended = self.final_silence() > USUAL_PAUSE.max(self.longest_pause * 2);
        has_failing_inserts || (has_rhythm && !has_ended)
    }

    /// Returns a line of progress. `sql/adopt/watch_statement.sql` says what is not counted.
    pub(super) fn summary(&self) -> String {
        let remark = if self.inserts + self.others > 0 {
            " (some harmless ones are left out)"
        } else {
            ""
        };
        format!(
            "after {} s: {}, {}{remark}",
            self.elapsed.as_secs(),
            format::count(self.inserts, "insert statement"),
            format::count(self.others, "update or delete statement")
        )
    }

    /// The longest time without an insert.
    fn longest_silence(&self) -> Duration {
        self.longest_pause.max(self.final_silence())
    }

    /// The time from the last insert to the latest reading.
    fn final_silence(&self) -> Duration {
        self.elapsed - self.last_insert
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A watch of `length` seconds, with one insert in each second for which `inserts` is true.
    fn watch(length: u64, inserts: impl Fn(u64) -> bool) -> Traffic {
        let mut traffic = Traffic::default();
        let mut total = 0;
        for second in 1..=length {
            if inserts(second) {
                total += 1;
            }
            traffic.record(Duration::from_secs(second), total, 0);
        }
        traffic
    }

    #[test]
    fn one_commit_confirms_the_inserts_and_an_open_transaction_hides_no_rollback() {
        use TransactionStatus::{Aborted, Committed, InProgress};

        for (statements, inserters, expected) in [
            (3, &[Aborted, InProgress, Committed][..], Outcome::Committed),
            (2, &[Aborted, InProgress], Outcome::RolledBack),
            (1, &[InProgress], Outcome::StillOpen),
            (1, &[], Outcome::OnlyDuplicates),
            (0, &[], Outcome::Silence),
        ] {
            assert_eq!(Outcome::of(statements, inserters), expected);
        }
    }

    #[test]
    fn the_wait_outlasts_the_next_pause_wherever_in_a_rhythm_the_watch_begins() {
        for period in 1..=60 {
            for phase in 0..period {
                let traffic = watch(60, |second| second % period == phase);
                let wait = traffic.max_silence().as_secs();
                assert!(
                    (2 * period..=120).contains(&wait),
                    "{period}, {phase}: {wait}"
                );
                assert!(
                    period > 20 || traffic.is_silence_a_failure(),
                    "{period}, {phase}"
                );
            }
        }
    }

    #[test]
    fn the_wait_follows_the_rhythm_and_is_at_most_twice_the_watch() {
        for (length, period, wait) in [(60, 1, 5), (60, 8, 32), (60, 50, 120), (2, 1, 4)] {
            let traffic = watch(length, |second| second % period == 0);
            assert_eq!(traffic.max_silence().as_secs(), wait, "{length}, {period}");
        }
    }

    #[test]
    fn silence_is_no_failure_after_one_batch_or_a_job_that_has_ended() {
        for seconds in [1..=1, 25..=26, 59..=60, 1..=40] {
            let traffic = watch(60, |second| seconds.contains(&second));
            assert!(!traffic.is_silence_a_failure(), "{seconds:?}");
        }
    }

    #[test]
    fn silence_is_a_failure_after_one_insert_that_would_break() {
        for (kind, is_failure) in [(BreakingKind::Upsert, true), (BreakingKind::Ctid, false)] {
            let mut traffic = watch(60, |second| second == 1);
            traffic.breaking.insert((Identifier("orders".into()), kind));
            assert_eq!(traffic.is_silence_a_failure(), is_failure, "{kind:?}");
        }
    }
}
