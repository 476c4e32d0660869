//! Translates a JetStream message into a delivery, and its headers into those of a dead letter.

use std::time::SystemTime;

use async_nats::{HeaderMap, HeaderName, HeaderValue, jetstream::message::StreamMessage};
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::consumer::{BoxError, MessageId, broker::delivery::RawDelivery};

const ID_HEADER: &str = "Nats-Msg-Id";

/// The server acts on headers whose name begins with this.
const SERVER_PREFIX: &str = "Nats-";

/// A dead letter's original `Nats-` headers are renamed with this prefix. Otherwise the server
/// would act on them, and could refuse, drop or expire the dead letter.
const ORIGINAL_PREFIX: &str = "inboxd-original-";

/// The prefix of a dead letter's `Nats-Msg-Id`. The id lets NATS drop a copy that is sent twice.
const DEAD_LETTER_ID_PREFIX: &str = "inboxd-dead-letter:";

/// Half of all orders are suitable if one other header mentions the id, and a third if two do.
const MAX_REORDERINGS: usize = 200;

/// Builds the delivery of a message. A `Nats-Msg-Id` that is not a valid id counts as missing.
pub(super) fn to_delivery(message: StreamMessage, position: String) -> RawDelivery {
    let mut delivery = RawDelivery::new(message.subject.as_str(), message.payload);
    delivery.headers = restore_headers(&message.headers);
    delivery.id_property = delivery
        .header(ID_HEADER)
        .and_then(|id| MessageId::from_text(id).ok());
    delivery.timestamp = Some(SystemTime::from(message.time).into());
    delivery.position = Some(position);
    delivery
}

/// Decodes the headers of a message that was read directly from the stream. async-nats would keep
/// only the last value of each name, unlike in a message that is delivered.
pub(super) fn decode_stored(encoded: &str) -> Result<HeaderMap, BoxError> {
    let text = String::from_utf8(BASE64_STANDARD.decode(encoded)?)?;
    let unfolded = text.replace("\r\n ", " ").replace("\r\n\t", "\t");
    let mut headers = HeaderMap::new();
    // The first line has the protocol's version.
    for (name, value) in unfolded
        .lines()
        .skip(1)
        .filter_map(|line| line.split_once(':'))
    {
        headers.append(name.parse::<HeaderName>()?, value.trim().to_owned());
    }
    Ok(headers)
}

/// The headers of a delivery's dead letter. `id` is the same for each copy of that dead letter.
pub(super) fn for_dead_letter(
    delivery: &RawDelivery,
    extra_headers: &[(&'static str, String)],
    id: &str,
) -> Result<HeaderMap, BoxError> {
    let mut headers = HeaderMap::new();
    for (name, value) in &delivery.headers {
        let value: HeaderValue = String::from_utf8_lossy(value).parse()?;
        if name.starts_with(SERVER_PREFIX) {
            headers.append(format!("{ORIGINAL_PREFIX}{name}"), value);
        } else {
            headers.append(name.as_str(), value);
        }
    }

    for (name, value) in extra_headers {
        headers.insert(*name, value.parse::<HeaderValue>()?);
    }
    headers.insert(ID_HEADER, format!("{DEAD_LETTER_ID_PREFIX}{id}"));
    Ok(with_findable_id(headers))
}

/// Orders the headers so that NATS 2.9 finds the `Nats-Msg-Id`. It searches for the first
/// occurrence of that text, and gives up if it is part of another header's name or value.
///
/// A `HeaderMap` is sent in the order of its hash table, and each new one has a new random order.
/// So the only way to change the order is to build the map again.
fn with_findable_id(mut headers: HeaderMap) -> HeaderMap {
    for _ in 0..MAX_REORDERINGS {
        if is_id_findable(&headers) {
            break;
        }
        let mut reordered = HeaderMap::new();
        for (name, values) in headers.iter() {
            for value in values {
                reordered.append(name.clone(), value.clone());
            }
        }
        headers = reordered;
    }
    headers
}

fn is_id_findable(headers: &HeaderMap) -> bool {
    for (name, values) in headers.iter() {
        let name: &str = name.as_ref();
        let mentions_id = |value: &HeaderValue| value.as_str().contains(ID_HEADER);
        if name.contains(ID_HEADER) || values.iter().any(mentions_id) {
            return name == ID_HEADER;
        }
    }
    false
}

/// Lists the headers of a message. Those of a replayed dead letter get their original names back,
/// and the `Nats-Msg-Id` that [`for_dead_letter`] has added is left out.
fn restore_headers(headers: &HeaderMap) -> Vec<(String, Vec<u8>)> {
    let mut restored = Vec::new();
    let mut originals = Vec::new();
    for (name, values) in headers.iter() {
        let name: &str = name.as_ref();
        for value in values.iter().map(HeaderValue::as_str) {
            let is_dead_letter_id = name == ID_HEADER && value.starts_with(DEAD_LETTER_ID_PREFIX);
            if let Some(original) = name.strip_prefix(ORIGINAL_PREFIX)
                && original.starts_with(SERVER_PREFIX)
            {
                originals.push((original.to_owned(), value.into()));
            } else if !is_dead_letter_id {
                restored.push((name.to_owned(), value.into()));
            }
        }
    }

    // `Delivery::header` returns the last header of a name. Add the original headers last, so that
    // a replayed dead letter keeps its original `Nats-Msg-Id`.
    restored.extend(originals);
    restored
}
