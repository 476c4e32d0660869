//! What is measured, through the `metrics` facade. Without a recorder it costs nothing.

use std::time::Duration;

use metrics::{Unit, counter, describe_counter, describe_histogram, histogram};

use super::{Error, Outcome};

const MESSAGES: &str = "inboxd_consumer_messages_total";
const DURATION: &str = "inboxd_consumer_duration_seconds";

/// Describes the series of consumers to the installed recorder.
///
/// | series | labels |
/// | --- | --- |
/// | `inboxd_consumer_messages_total` | `inbox`; `result`: `processed`, `duplicate`, or the kind of an error |
/// | `inboxd_consumer_duration_seconds` | `inbox`; a histogram of [`Inbox::process`](super::Inbox::process) calls |
pub fn describe_metrics() {
    describe_counter!(
        MESSAGES,
        Unit::Count,
        "Messages by the result of processing them."
    );
    describe_histogram!(
        DURATION,
        Unit::Seconds,
        "Time from BEGIN to COMMIT, including waits and repetitions."
    );
}

pub(super) fn record<T>(
    inbox: &str,
    messages: usize,
    duration: Duration,
    result: &Result<Outcome<T>, Error>,
) {
    let label = match result {
        Ok(Outcome::Processed(_)) => "processed",
        Ok(Outcome::Duplicate) => "duplicate",
        Err(error) => error.kind().label(),
    };
    counter!(MESSAGES, "inbox" => inbox.to_owned(), "result" => label).increment(messages as u64);
    histogram!(DURATION, "inbox" => inbox.to_owned()).record(duration);
}
