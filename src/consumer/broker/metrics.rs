//! Records the metrics that only a broker's consumer has. `consumer/metrics.rs` describes them.

use std::time::Duration;

use metrics::{counter, gauge};

use crate::consumer::{
    ErrorKind,
    metrics::{DEAD_LETTERS, Metrics, OLDEST, WAITING},
};

impl Metrics {
    pub(super) fn record_dead_letter(&self, kind: ErrorKind) {
        let reason = kind.label();
        counter!(DEAD_LETTERS, "inbox" => self.inbox.clone(), "reason" => reason).increment(1);
    }

    pub(super) fn record_waiting(&self, consumer: &str, messages: usize, oldest: Duration) {
        let labels = [("inbox", self.inbox.clone()), ("consumer", consumer.into())];
        gauge!(WAITING, &labels).set(messages as f64);
        gauge!(OLDEST, &labels).set(oldest);
    }
}
