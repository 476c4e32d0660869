//! The metrics of consumers, through the `metrics` facade. Without a recorder nothing is recorded.

use std::{sync::Arc, time::Duration};

use metrics::{
    Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use super::{kind::ErrorKind, outcome::Claim};

const MESSAGES: &str = "inboxd_consumer_messages_total";
const DURATION: &str = "inboxd_consumer_duration_seconds";
const RETRIES: &str = "inboxd_consumer_retries_total";
const DEAD_LETTERS: &str = "inboxd_consumer_dead_letters_total";
const WAITING: &str = "inboxd_consumer_waiting_messages";
const OLDEST: &str = "inboxd_consumer_oldest_waiting_seconds";

/// Registers descriptions of the consumer's metrics with the recorder of the crate `metrics` 0.24.
///
/// Every series has the label `inbox`. A reason is an [`ErrorKind`] in snake case.
///
/// | series | further label |
/// | --- | --- |
/// | `inboxd_consumer_messages_total` | `result`: `processed`, `duplicate`, or a reason |
/// | `inboxd_consumer_retries_total` | `reason` |
/// | `inboxd_consumer_dead_letters_total` | `reason` |
/// | `inboxd_consumer_duration_seconds`, a histogram of committed transactions | |
/// | `inboxd_consumer_waiting_messages`: received, and not processed yet | `consumer` |
/// | `inboxd_consumer_oldest_waiting_seconds`: since the oldest of those arrived | `consumer` |
pub fn describe_metrics() {
    describe_gauge!(WAITING, Unit::Count, "Messages that the consumer holds.");
    describe_gauge!(OLDEST, Unit::Seconds, "Age of the oldest held message.");
    describe_counter!(MESSAGES, Unit::Count, "Attempts by their result.");
    describe_counter!(RETRIES, Unit::Count, "Messages to be tried again.");
    describe_counter!(DEAD_LETTERS, Unit::Count, "Dead letters that were stored.");
    describe_histogram!(DURATION, Unit::Seconds, "Time from BEGIN to COMMIT.");
}

/// Records the series of one inbox.
#[derive(Debug, Clone)]
pub(super) struct Metrics {
    inbox: Arc<str>,
}

impl Metrics {
    pub(super) fn new(inbox: &str) -> Self {
        Self {
            inbox: inbox.into(),
        }
    }

    /// Counts the new and the duplicate messages of a transaction, and records its duration.
    pub(super) fn record_commit(&self, claims: &[Claim], duration: Duration) {
        let new = claims.iter().filter(|claim| **claim == Claim::New).count();
        self.record_messages("processed", new);
        self.record_messages("duplicate", claims.len() - new);
        histogram!(DURATION, "inbox" => self.inbox.clone()).record(duration);
    }

    pub(super) fn record_failure(&self, kind: ErrorKind) {
        self.record_messages(kind.label(), 1);
    }

    pub(super) fn record_retry(&self, kind: ErrorKind) {
        counter!(RETRIES, "inbox" => self.inbox.clone(), "reason" => kind.label()).increment(1);
    }

    pub(super) fn record_dead_letter(&self, kind: ErrorKind) {
        let reason = kind.label();
        counter!(DEAD_LETTERS, "inbox" => self.inbox.clone(), "reason" => reason).increment(1);
    }

    pub(super) fn record_waiting(&self, consumer: &str, messages: usize, oldest: Duration) {
        let labels = [("inbox", self.inbox.clone()), ("consumer", consumer.into())];
        gauge!(WAITING, &labels).set(messages as f64);
        gauge!(OLDEST, &labels).set(oldest);
    }

    fn record_messages(&self, result: &'static str, count: usize) {
        let messages = counter!(MESSAGES, "inbox" => self.inbox.clone(), "result" => result);
        messages.increment(count as u64);
    }
}
