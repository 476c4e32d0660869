//! The metrics of consumers, through the `metrics` facade. Without a recorder nothing is recorded.

use std::time::{Duration, Instant};

use metrics::{
    Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram,
};

use super::{Claim, ErrorKind, Inbox};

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

pub(super) fn committed(inbox: &Inbox, claims: &[Claim], start: Instant) {
    for (claim, result) in [(Claim::New, "processed"), (Claim::Duplicate, "duplicate")] {
        let count = claims.iter().filter(|other| **other == claim).count() as u64;
        counter!(MESSAGES, "inbox" => inbox.label.clone(), "result" => result).increment(count);
    }
    histogram!(DURATION, "inbox" => inbox.label.clone()).record(start.elapsed());
}

pub(super) fn failed(inbox: &Inbox, kind: ErrorKind) {
    counter!(MESSAGES, "inbox" => inbox.label.clone(), "result" => kind.label()).increment(1);
}

pub(super) fn retried(inbox: &Inbox, kind: ErrorKind) {
    counter!(RETRIES, "inbox" => inbox.label.clone(), "reason" => kind.label()).increment(1);
}

pub(super) fn dead_lettered(inbox: &Inbox, kind: ErrorKind) {
    counter!(DEAD_LETTERS, "inbox" => inbox.label.clone(), "reason" => kind.label()).increment(1);
}

pub(super) fn waiting(inbox: &Inbox, consumer: &str, messages: usize, oldest: Duration) {
    let labels = [
        ("inbox", inbox.label.clone()),
        ("consumer", consumer.into()),
    ];
    gauge!(WAITING, &labels).set(messages as f64);
    gauge!(OLDEST, &labels).set(oldest);
}
