//! Remembers the failures of the messages that the broker has taken back. RabbitMQ does that every
//! half hour, so a message whose attempts take longer would otherwise never be dead-lettered.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    mem,
    time::Duration,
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

/// A message that comes back this long after it was due is more likely a replayed dead letter. It
/// leaves time for a dozen standbys to hold the message in turn.
const MAX_ABSENCE: Duration = Duration::from_secs(6 * 60 * 60);

#[derive(Default)]
pub(crate) struct Returned(HashMap<MessageId, Failures>);

struct Failures {
    /// Tells messages apart that share an id, such as those of two tenants, or a replay.
    fingerprint: u64,
    history: History,
    attempt: u32,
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
            attempt: held.delivery.attempt,
            due: held.due,
        };
        self.0.insert(id.clone(), failures);
    }

    /// Lets a redelivered message continue with its attempts, and with the wait for the next one.
    pub(crate) fn restore<R>(&mut self, held: &mut Held<R>) {
        if let Some(id) = &held.id
            && let Some(failures) = self.0.get(id)
            && failures.fingerprint == fingerprint(&held.delivery)
            && failures.due.elapsed() < MAX_ABSENCE
        {
            held.history.add_earlier(&failures.history);
            held.delivery.attempt += failures.attempt - 1;
            // Near its delivery limit, a message must not sleep through further returns.
            if !held.limit.is_reached && held.limit.back_of_queue.is_none() {
                held.due = held.due.max(failures.due);
            }
            self.0.remove(id);
        }
    }
}

fn fingerprint(delivery: &RawDelivery) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&delivery.topic, &delivery.position).hash(&mut hasher);
    (&delivery.key, &delivery.payload).hash(&mut hasher);
    hasher.finish()
}
