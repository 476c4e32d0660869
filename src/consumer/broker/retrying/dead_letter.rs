//! The headers of dead letters. They preserve the original topic, position and timestamp, so that a
//! replayed message gets its original id with any `IdSource`.

use crate::consumer::{Error, MessageId, broker::delivery::RawDelivery};

/// The name of the dead-letter header that says why the message was dead-lettered. Its value is the
/// text of the error, on one line and truncated to 1,000 bytes.
pub const REASON_HEADER: &str = "inboxd-reason";

/// The name of the dead-letter header that contains the id of the original message. The header is
/// omitted if the message has no valid id, or if the id is longer than 1,000 bytes or contains a
/// control character.
pub const ID_HEADER: &str = "inboxd-id";

const TOPIC: &str = "inboxd-topic";
const POSITION: &str = "inboxd-position";
const TIMESTAMP: &str = "inboxd-timestamp";

/// Limits a dead letter's headers: an error may quote a whole payload, which a broker would refuse.
const MAX_HEADER_BYTES: usize = 1_000;

/// The headers that a dead letter gets in addition to those of its message.
pub(crate) fn headers(
    id: Option<&MessageId>,
    delivery: &RawDelivery,
    reason: &Error,
) -> Vec<(&'static str, String)> {
    // Control characters are replaced, because a line break is not valid in a NATS header.
    let mut reason = reason.to_string().replace(char::is_control, " ");
    reason.truncate(reason.floor_char_boundary(MAX_HEADER_BYTES));

    let mut headers = identity_headers(id, delivery);
    headers.push((REASON_HEADER, reason));
    headers
}

/// The headers with which a copy of the message keeps its identity.
pub(crate) fn identity_headers(
    id: Option<&MessageId>,
    delivery: &RawDelivery,
) -> Vec<(&'static str, String)> {
    let mut headers = Vec::new();
    if let Some(id) = id
        && fits_in_header(id.as_str())
    {
        headers.push((ID_HEADER, id.to_string()));
    }
    headers.push((TOPIC, delivery.topic.clone()));
    if let Some(position) = &delivery.position {
        headers.push((POSITION, position.clone()));
    }
    if let Some(timestamp) = delivery.timestamp {
        headers.push((TIMESTAMP, timestamp.to_rfc3339()));
    }
    headers
}

fn fits_in_header(text: &str) -> bool {
    text.len() <= MAX_HEADER_BYTES && !text.contains(char::is_control)
}

/// Restores the original topic, position and timestamp of a replayed dead letter. Their headers are
/// removed, or a handler that forwards headers would give another message the same identity.
pub(crate) fn restore_identity(delivery: &mut RawDelivery) {
    let Some(topic) = delivery.header(TOPIC) else {
        return;
    };
    delivery.topic = topic.to_owned();
    delivery.position = delivery.header(POSITION).map(str::to_owned);
    delivery.timestamp = delivery
        .header(TIMESTAMP)
        .and_then(|time| time.parse().ok());
    delivery
        .headers
        .retain(|(name, _)| !matches!(name.as_str(), ID_HEADER | TOPIC | POSITION | TIMESTAMP));
}
