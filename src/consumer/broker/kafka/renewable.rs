//! A client that can be exchanged for a new one. librdkafka sometimes never connects again after
//! the only broker was frozen, and never accepts a leader epoch that is lower than one it has seen.

use std::sync::{Arc, Mutex};

use rdkafka::{ClientConfig, error::KafkaResult};

use crate::consumer::lock;

pub(super) struct Renewable<T> {
    config: ClientConfig,
    create: fn(&ClientConfig) -> KafkaResult<T>,
    current: Mutex<Arc<T>>,
}

impl<T> Renewable<T> {
    pub(super) fn new(
        config: ClientConfig,
        create: fn(&ClientConfig) -> KafkaResult<T>,
    ) -> KafkaResult<Arc<Self>> {
        let current = Mutex::new(Arc::new(create(&config)?));
        Ok(Arc::new(Self {
            config,
            create,
            current,
        }))
    }

    pub(super) fn get(&self) -> Arc<T> {
        Arc::clone(&lock(&self.current))
    }

    /// Replaces a client that has failed, unless another caller has already done so.
    pub(super) fn renew(&self, failed: &Arc<T>) {
        let mut current = lock(&self.current);
        if Arc::ptr_eq(&current, failed) {
            match (self.create)(&self.config) {
                Ok(client) => *current = Arc::new(client),
                Err(error) => tracing::warn!(%error, "could not replace a Kafka client"),
            }
        }
    }
}
