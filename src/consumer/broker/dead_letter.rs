//! Publishes dead letters. Their headers preserve the original topic, position and timestamp, so
//! that a replayed message gets its original id with any `IdSource`.

use tokio::time::timeout;

use super::{
    ANSWER_TIMEOUT, Consumer, Delivery, Receipt, attempt::Ending, health::Problem, queue::Held,
};
use crate::consumer::{Error, backoff::Backoff, metrics};

/// The header that says why a message was dead-lettered.
pub const REASON_HEADER: &str = "inboxd-reason";
const ID: &str = "inboxd-id";
const TOPIC: &str = "inboxd-topic";
const POSITION: &str = "inboxd-position";
const TIMESTAMP: &str = "inboxd-timestamp";

/// Limits a dead letter's headers: an error may quote a whole payload, which a broker would refuse.
const MAX_HEADER_BYTES: usize = 1_000;

impl Consumer {
    /// Publishes a dead letter. The message is settled once the broker has confirmed it.
    pub(super) async fn store_dead_letter<R: Receipt>(
        &self,
        held: &mut Held<R>,
        reason: Error,
    ) -> Ending {
        if held.receipt.is_revoked() {
            return Ending::Again;
        }
        let Delivery { id, topic, .. } = &held.delivery;
        let text = reason.to_string().replace(char::is_control, " ");
        let mut headers = origin(&held.delivery);
        headers.push((
            REASON_HEADER,
            text[..text.floor_char_boundary(MAX_HEADER_BYTES)].into(),
        ));
        let stored = timeout(
            ANSWER_TIMEOUT,
            held.receipt.dead_letter(&held.delivery, &headers),
        );
        if let Err(error) = stored.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            let problem = format!("the dead letter of message {id:?} was not stored: {error}");
            self.health.pause(Problem::Processing, problem);
            held.history.retries += 1;
            held.delay(Backoff::DEFAULT.after(held.history.retries));
            return Ending::Again;
        }
        tracing::error!(id, topic, %reason, "a message was dead-lettered");
        metrics::dead_lettered(&self.inbox, reason.kind());
        Ending::Settled(None)
    }

    /// Lets the source reset the delivery count of a message that has to wait, unless that would
    /// break its order. Its attempt has ended, so it is not a message that crashes the process.
    pub(super) async fn move_to_back<R: Receipt>(&self, held: &mut Held<R>) -> Ending {
        if held.is_ordered() || held.message.is_err() {
            return Ending::Again;
        }
        let headers = origin(&held.delivery);
        let moved = held.receipt.move_to_back(&held.delivery, &headers);
        match timeout(ANSWER_TIMEOUT, moved).await {
            Ok(true) => Ending::Settled(None),
            _ => Ending::Again,
        }
    }
}

fn origin(delivery: &Delivery) -> Vec<(&'static str, String)> {
    let id = &delivery.id;
    let id_fits = (1..=MAX_HEADER_BYTES).contains(&id.len()) && !id.contains(char::is_control);
    let headers = [
        (ID, id_fits.then(|| id.clone())),
        (TOPIC, Some(delivery.topic.clone())),
        (POSITION, delivery.position.clone()),
        (TIMESTAMP, delivery.timestamp.map(|time| time.to_rfc3339())),
    ];
    let present = |(name, value): (_, Option<_>)| Some((name, value?));
    headers.into_iter().filter_map(present).collect()
}

/// Restores the original topic, position and timestamp of a replayed dead letter. Their headers are
/// removed, or a handler that forwards headers would give another message the same identity.
pub(super) fn restore(delivery: &mut Delivery) {
    let Some(topic) = delivery.header(TOPIC) else {
        return;
    };
    delivery.topic = topic.to_owned();
    delivery.position = delivery.header(POSITION).map(str::to_owned);
    delivery.timestamp = delivery
        .header(TIMESTAMP)
        .and_then(|time| time.parse().ok());
    let is_origin = |name: &str| [ID, TOPIC, POSITION, TIMESTAMP].contains(&name);
    delivery.headers.retain(|(name, _)| !is_origin(name));
}
