//! Remembers the failures of the messages that the broker has taken back. RabbitMQ does that every
//! half hour, so a message whose attempts take longer would otherwise never be dead-lettered.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    mem,
};

use tokio::time::Instant;

use super::retry_limits::History;
use crate::consumer::{
    MessageId,
    broker::{delivery::RawDelivery, dispatching::queue::Held},
};

/// A message that goes to another process may never come back. To forget one only gives it more
/// attempts, so all are forgotten at this number.
const MAX_MESSAGES: usize = 10_000;

#[derive(Default)]
pub(crate) struct Returned(HashMap<MessageId, Failures>);

struct Failures {
    /// Tells messages apart that share an id, as those of two tenants can.
    fingerprint: u64,
    history: History,
    due: Instant,
}

impl Returned {
    /// Keeps the history of a revoked message, if that has brought it closer to a dead letter.
    pub(crate) fn remember<R>(&mut self, held: &mut Held<R>) {
        let Some(id) = held.id.as_ref().filter(|_| held.history.counts()) else {
            return;
        };
        if self.0.len() >= MAX_MESSAGES {
            self.0.clear();
        }
        let failures = Failures {
            fingerprint: fingerprint(&held.delivery),
            history: mem::take(&mut held.history),
            due: held.due,
        };
        self.0.insert(id.clone(), failures);
    }

    /// Lets a redelivered message continue with its attempts, and with the wait for the next one.
    pub(crate) fn restore<R>(&mut self, held: &mut Held<R>) {
        if let Some(id) = &held.id
            && let Some(failures) = self.0.get(id)
            && failures.fingerprint == fingerprint(&held.delivery)
        {
            held.history.add_earlier(&failures.history);
            held.due = held.due.max(failures.due);
            self.0.remove(id);
        }
    }
}

fn fingerprint(delivery: &RawDelivery) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&delivery.topic, &delivery.key, &delivery.payload).hash(&mut hasher);
    hasher.finish()
}
