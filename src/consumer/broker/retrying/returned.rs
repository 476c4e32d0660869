//! Remembers the failures of the messages that the broker has taken back. RabbitMQ does that every
//! half hour, so a message whose attempts take longer would otherwise never be dead-lettered.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    time::Duration,
};

use tokio::time::Instant;

use super::retry_limits::History;
use crate::consumer::{MessageId, broker::delivery::RawDelivery};

/// A message that goes to another process may never come back. To forget one only gives it more
/// attempts, so all are forgotten at this number.
const MAX_MESSAGES: usize = 10_000;

/// A message that comes back this long after it was due is more likely a replayed dead letter. It
/// leaves time for a dozen standbys to hold the message in turn.
const MAX_ABSENCE: Duration = Duration::from_secs(6 * 60 * 60);

/// The failures by the id of their message, with its [`fingerprint`].
#[derive(Default)]
pub(crate) struct Returned(HashMap<MessageId, (u64, Failures)>);

pub(crate) struct Failures {
    pub(crate) history: History,
    /// The number and the time of the next attempt.
    pub(crate) attempt: u32,
    pub(crate) due: Instant,
}

impl Returned {
    /// Keeps the failures of a revoked message, if they have brought it closer to a dead letter.
    pub(crate) fn remember(&mut self, id: &MessageId, delivery: &RawDelivery, failures: Failures) {
        if !failures.history.counts() {
            return;
        }
        if self.0.len() >= MAX_MESSAGES {
            self.0.clear();
        }
        self.0.insert(id.clone(), (fingerprint(delivery), failures));
    }

    /// Returns the failures of an earlier delivery of this message.
    pub(crate) fn take(&mut self, id: &MessageId, delivery: &RawDelivery) -> Option<Failures> {
        if self.0.get(id)?.0 != fingerprint(delivery) {
            return None;
        }
        let (_, failures) = self.0.remove(id)?;
        (failures.due.elapsed() < MAX_ABSENCE).then_some(failures)
    }
}

/// Tells messages apart that share an id, such as those of two tenants, or a replay.
fn fingerprint(delivery: &RawDelivery) -> u64 {
    let mut hasher = DefaultHasher::new();
    (&delivery.topic, &delivery.position).hash(&mut hasher);
    (&delivery.key, &delivery.payload).hash(&mut hasher);
    hasher.finish()
}
