//! Counts the messages that a run has processed. A change of that number is the evidence that the
//! broker, the database and the handler all work.

use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Default)]
pub(crate) struct Progress {
    processed: AtomicUsize,
}

impl Progress {
    /// How many handlers have committed. Duplicates do not count.
    pub(crate) fn processed(&self) -> usize {
        self.processed.load(Ordering::Relaxed)
    }

    pub(crate) fn add_processed(&self, messages: usize) {
        self.processed.fetch_add(messages, Ordering::Relaxed);
    }
}
