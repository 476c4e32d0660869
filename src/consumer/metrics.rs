//! The metrics of consumers, through the `metrics` facade. Without a recorder nothing is recorded.

use std::{sync::Arc, time::Duration};

use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram, histogram};

use super::{kind::ErrorKind, outcome::Claim};

const MESSAGES: &str = "inboxd_consumer_messages_total";
const DURATION: &str = "inboxd_consumer_duration_seconds";
const SPLITS: &str = "inboxd_consumer_batch_splits_total";
const RETRIES: &str = "inboxd_consumer_retries_total";
pub(super) const DEAD_LETTERS: &str = "inboxd_consumer_dead_letters_total";
pub(super) const WAITING: &str = "inboxd_consumer_waiting_messages";
pub(super) const OLDEST: &str = "inboxd_consumer_oldest_waiting_seconds";

/// Registers the descriptions and units of the consumer's metrics with the installed recorder of
/// the crate `metrics` 0.25. A recorder for another version receives nothing, so use
/// [the matching exporter](crate#features), and call its `PrometheusBuilder::new().install()`
/// first.
///
/// Every metric has the label `inbox`. Where a label gives the reason for a failure, its value is
/// an [`ErrorKind`] in snake case, such as `timed_out`.
///
/// - `inboxd_consumer_messages_total` counts the attempts to process a message. Its label `result`
///   is `processed`, `duplicate`, or the reason for the failure.
/// - `inboxd_consumer_retries_total` counts retries. It has the label `reason`.
/// - `inboxd_consumer_batch_splits_total` counts the batches that failed and were retried in parts.
///   It has the label `reason`.
/// - `inboxd_consumer_dead_letters_total` counts the messages that were moved to the dead-letter
///   queue. It has the label `reason`.
/// - `inboxd_consumer_duration_seconds` is a histogram of the duration of committed transactions,
///   in seconds.
/// - `inboxd_consumer_waiting_messages` is a gauge of the messages that have been received but not
///   yet processed. It has the label `consumer`.
/// - `inboxd_consumer_oldest_waiting_seconds` is a gauge of the time since the oldest of those
///   messages was received, in seconds. It has the label `consumer`.
pub fn describe_metrics() {
    describe_gauge!(
        WAITING,
        Unit::Count,
        "Messages that the consumer has received but not yet processed."
    );
    describe_gauge!(
        OLDEST,
        Unit::Seconds,
        "Time since the consumer received the oldest message that it has not yet processed."
    );
    describe_counter!(
        MESSAGES,
        Unit::Count,
        "Attempts to process a message, by result: processed, duplicate or the kind of error."
    );
    describe_counter!(
        RETRIES,
        Unit::Count,
        "Retries after a failure, by the kind of error."
    );
    describe_counter!(
        SPLITS,
        Unit::Count,
        "Batches that failed and were retried in parts, by the kind of error."
    );
    describe_counter!(
        DEAD_LETTERS,
        Unit::Count,
        "Messages that were moved to the dead-letter queue, by the kind of error."
    );
    describe_histogram!(
        DURATION,
        Unit::Seconds,
        "Duration of the consumer's committed transactions."
    );
}

/// Records the series of one inbox.
#[derive(Debug, Clone)]
pub(super) struct Metrics {
    pub(super) inbox: Arc<str>,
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

    pub(super) fn record_split(&self, kind: ErrorKind) {
        counter!(SPLITS, "inbox" => self.inbox.clone(), "reason" => kind.label()).increment(1);
    }

    fn record_messages(&self, result: &'static str, count: usize) {
        let messages = counter!(MESSAGES, "inbox" => self.inbox.clone(), "result" => result);
        messages.increment(count as u64);
    }
}
