//! Prints the explanations that `postgres/waits.rs` finds for a command's waits.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

/// The output for the waits of one command. All its sessions share it, so that each blocker is
/// explained once.
#[derive(Clone)]
pub(crate) struct WaitLog {
    print: fn(&str),
    explained: Arc<Mutex<BTreeSet<String>>>,
}

impl WaitLog {
    pub(crate) fn new(print: fn(&str)) -> Self {
        Self {
            print,
            explained: Arc::default(),
        }
    }

    pub(crate) fn explain_once(&self, blocker_identity: String, explanation: &str) {
        let mut explained = self
            .explained
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if explained.insert(blocker_identity) {
            (self.print)(explanation);
        }
    }
}
