//! Records whether any connection was made on behalf of one request.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Contact(Arc<AtomicBool>);

impl Contact {
    pub(crate) fn note(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub(crate) fn was_made(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}
