//! Dead letters. Their headers keep everything that an id or a key can be made of, so that every
//! consumer recognises a replay, whichever `IdSource` it has.

use tokio::time::timeout;

use super::{ANSWER_TIMEOUT, Consumer, Delivery, Receipt, health::Activity, queue::Held};
use crate::consumer::{Error, backoff::Backoff, metrics};

/// The header of a dead letter that contains the reason.
pub const REASON_HEADER: &str = "inboxd-reason";
const ID: &str = "inboxd-id";
const TOPIC: &str = "inboxd-topic";
const POSITION: &str = "inboxd-position";
const TIMESTAMP: &str = "inboxd-timestamp";

/// A reason may quote a whole payload, and brokers limit the size of headers.
const MAX_HEADER_BYTES: usize = 1_000;

impl Consumer {
    /// Returns whether the broker has confirmed the dead letter. If not, the message is retried.
    pub(super) async fn store_dead_letter<R: Receipt>(
        &self,
        held: &mut Held<R>,
        reason: Error,
    ) -> bool {
        if held.receipt.is_revoked() {
            return false;
        }
        let Delivery { id, topic, .. } = &held.delivery;
        let headers = headers(&held.delivery, &reason.to_string());
        let stored = timeout(
            ANSWER_TIMEOUT,
            held.receipt.dead_letter(&held.delivery, &headers),
        );
        if let Err(error) = stored.await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            let problem = format!("the dead letter of message {id:?} was not stored: {error}");
            self.health.pause(Activity::Processing, problem);
            held.history.retries += 1;
            held.delay(Backoff::DEFAULT.after(held.history.retries));
            return false;
        }
        tracing::error!(id, topic, %reason, "a message was dead-lettered");
        metrics::dead_lettered(&self.inbox, reason.kind());
        true
    }
}

fn headers(delivery: &Delivery, reason: &str) -> Vec<(&'static str, String)> {
    let reason = &reason[..reason.floor_char_boundary(MAX_HEADER_BYTES)];
    let id = &delivery.id;
    let id_fits = (1..=MAX_HEADER_BYTES).contains(&id.len()) && !id.contains(char::is_control);
    let headers = [
        (REASON_HEADER, Some(reason.replace(char::is_control, " "))),
        (ID, id_fits.then(|| id.clone())),
        (TOPIC, Some(delivery.topic.clone())),
        (POSITION, delivery.position.clone()),
        (TIMESTAMP, delivery.timestamp.map(|time| time.to_rfc3339())),
    ];
    let present = |(name, value): (_, Option<_>)| Some((name, value?));
    headers.into_iter().filter_map(present).collect()
}

/// Turns a replayed dead letter into its original. The headers of its origin are removed, or a
/// handler that copies headers would pass this identity on to another message.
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
