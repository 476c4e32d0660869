//! A source without a broker, for tests of handlers.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
};

use super::{
    delivery::RawDelivery,
    source::{Demand, Receipt, Received, Source, SourceError},
};
use crate::consumer::{BoxError, lock};

/// An in-memory source for testing handlers without a broker. The consumer stops when every
/// delivery has been processed or dead-lettered. Clones of the source share its deliveries and its
/// results, so a test can pass one clone to the consumer and inspect another.
///
/// # Examples
/// The test needs a connection pool for an empty database, such as the one that `#[sqlx::test]`
/// provides. The inbox can be an ordinary table.
/// ```no_run
#[cfg_attr(doc, doc = include_str!("../../../tests/behaviour/broker/example/handler_test.rs"))]
/// ```
/// If a table that the handler uses is missing, or if 10 messages fail in a row, the consumer
/// pauses, and `run` does not return. You should therefore wrap `run` in `tokio::time::timeout`,
/// and print [`Health::status`](super::Health::status) to see the reason for a pause. To let the
/// consumer dead-letter any number of failing messages, use
/// [`with_pause_threshold(None)`](super::Consumer::with_pause_threshold).
#[derive(Debug, Clone)]
pub struct MemorySource(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<RawDelivery>,
    acknowledged: usize,
    dead_letters: Vec<RawDelivery>,
}

/// Acknowledges or dead-letters one delivery of a [`MemorySource`].
#[derive(Debug)]
pub struct MemoryReceipt(Arc<Mutex<State>>);

impl MemorySource {
    /// Creates a source that delivers each of these messages once, in order.
    pub fn new(deliveries: impl IntoIterator<Item = RawDelivery>) -> Self {
        let state = State {
            waiting: deliveries.into_iter().collect(),
            ..State::default()
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the number of deliveries that the consumer has acknowledged. It includes those that
    /// were processed, those that were skipped as duplicates, and those that were dead-lettered.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        lock(&self.0).acknowledged
    }

    /// Returns copies of the messages that were dead-lettered, oldest first. Each copy has the
    /// reason in the header [`REASON_HEADER`](super::REASON_HEADER).
    #[must_use]
    pub fn dead_letters(&self) -> Vec<RawDelivery> {
        lock(&self.0).dead_letters.clone()
    }
}

impl Source for MemorySource {
    const SYSTEM: &'static str = "memory";

    type Receipt = MemoryReceipt;

    async fn connect(&mut self, _: Demand) -> Result<(), SourceError> {
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Received<MemoryReceipt>>, SourceError> {
        let Some(delivery) = lock(&self.0).waiting.pop_front() else {
            return Ok(None);
        };
        let receipt = MemoryReceipt(Arc::clone(&self.0));
        Ok(Some(Received::new(delivery, receipt)))
    }

    async fn close(self) {}
}

impl Receipt for MemoryReceipt {
    async fn ack(self) -> Result<(), BoxError> {
        lock(&self.0).acknowledged += 1;
        Ok(())
    }

    async fn dead_letter(
        &self,
        delivery: &RawDelivery,
        headers: &[(&'static str, String)],
    ) -> Result<(), BoxError> {
        let mut copy = delivery.clone();
        for (name, value) in headers {
            copy = copy.with_header(*name, value.as_str());
        }
        lock(&self.0).dead_letters.push(copy);
        Ok(())
    }
}
