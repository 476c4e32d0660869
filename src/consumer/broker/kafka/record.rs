//! Translates a Kafka record into a delivery, and its headers into those of a dead letter.

use chrono::DateTime;
use rdkafka::message::{Header, Headers, Message, OwnedHeaders, OwnedMessage};

use crate::consumer::broker::{delivery::RawDelivery, panics};

/// Copies a record into a delivery. A null payload or header value becomes an empty one.
pub(super) fn to_delivery(message: &OwnedMessage) -> RawDelivery {
    let topic = message.topic();
    let mut delivery = RawDelivery::new(topic, message.payload().unwrap_or_default());
    for header in readable_headers(message) {
        delivery = delivery.with_header(header.key, header.value.unwrap_or_default());
    }

    let partition = message.partition();
    let offset = message.offset();
    let millis = message.timestamp().to_millis();
    delivery.is_tombstone = message.payload().is_none();
    delivery.key = message.key().map(<[u8]>::to_vec);
    delivery.timestamp = millis.and_then(DateTime::from_timestamp_millis);
    delivery.position = Some(format!("kafka:{topic}:{partition}:{offset}"));
    delivery
}

/// Returns the record's own headers and `extra_headers`, which replace those of the same name.
pub(super) fn dead_letter_headers(
    message: &OwnedMessage,
    extra_headers: &[(&str, String)],
) -> OwnedHeaders {
    let mut all = OwnedHeaders::new();
    for header in readable_headers(message) {
        let is_replaced = extra_headers.iter().any(|(name, _)| *name == header.key);
        if !is_replaced {
            all = all.insert(header);
        }
    }
    for (name, value) in extra_headers {
        all = all.insert(Header {
            key: name,
            value: Some(value),
        });
    }
    all
}

/// Returns a record's headers. Those whose name is not UTF-8 make rdkafka panic, and are skipped.
fn readable_headers(message: &OwnedMessage) -> Vec<Header<'_, &[u8]>> {
    let Some(headers) = message.headers() else {
        return Vec::new();
    };
    let mut readable = Vec::new();
    for index in 0..headers.count() {
        if let Ok(Some(header)) = panics::catch(|| headers.try_get(index)) {
            readable.push(header);
        }
    }
    readable
}
