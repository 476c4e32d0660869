//! Counts the messages that a run has processed. A change of that number is the evidence that the
//! broker, the database and the handler all work.

use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Default)]
pub(crate) struct Progress {
    processed: AtomicUsize,
    commits: AtomicUsize,
}

impl Progress {
    /// How many handlers have committed. Duplicates do not count.
    pub(crate) fn processed(&self) -> usize {
        self.processed.load(Ordering::Relaxed)
    }

    /// How many transactions have committed, including those that had only duplicates.
    pub(crate) fn commits(&self) -> usize {
        self.commits.load(Ordering::Relaxed)
    }

    pub(crate) fn record_commit(&self, processed: usize) {
        self.processed.fetch_add(processed, Ordering::Relaxed);
        self.commits.fetch_add(1, Ordering::Relaxed);
    }
}
