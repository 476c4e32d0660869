//! Remembers for how long an ordered consumer has held its messages, for `hold_limit.rs`.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::Instant;

use crate::consumer::lock;

/// When each unacknowledged message has arrived, by its delivery tag.
#[derive(Default)]
pub(super) struct Arrivals(Mutex<BTreeMap<u64, Instant>>);

impl Arrivals {
    pub(super) fn add(&self, delivery_tag: u64) {
        lock(&self.0).insert(delivery_tag, Instant::now());
    }

    pub(super) fn remove(&self, delivery_tag: u64) {
        lock(&self.0).remove(&delivery_tag);
    }

    pub(super) fn age_of_oldest(&self) -> Duration {
        let arrivals = lock(&self.0);
        let oldest = arrivals.values().next();
        oldest.map_or(Duration::ZERO, Instant::elapsed)
    }
}
