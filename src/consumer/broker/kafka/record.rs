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

    let millis = message.timestamp().to_millis();
    delivery.is_tombstone = message.payload().is_none();
    delivery.key = message.key().map(<[u8]>::to_vec);
    delivery.timestamp = millis.and_then(DateTime::from_timestamp_millis);
    delivery.position = Some(position_of(message));
    delivery
}

/// Estimates the memory that a record takes.
pub(super) fn size_in_bytes(message: &OwnedMessage) -> usize {
    let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let headers: usize = readable_headers(message)
        .iter()
        .map(|header| header.key.len() + length(header.value))
        .sum();
    size_of_val(message) + length(message.key()) + length(message.payload()) + headers
}

/// Offsets repeat in a topic that was truncated or created again, but the timestamps then differ.
fn position_of(message: &OwnedMessage) -> String {
    let (topic, partition, offset) = (message.topic(), message.partition(), message.offset());
    match message.timestamp().to_millis() {
        Some(millis) => format!("kafka:{topic}@{millis}:{partition}:{offset}"),
        None => format!("kafka:{topic}:{partition}:{offset}"),
    }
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

#[cfg(test)]
mod tests {
    use rdkafka::Timestamp;

    use super::*;

    #[test]
    fn a_position_contains_the_timestamp_if_the_record_has_one() {
        for (timestamp, position) in [
            (Timestamp::CreateTime(990), "kafka:orders@990:2:15"),
            (Timestamp::LogAppendTime(990), "kafka:orders@990:2:15"),
            (Timestamp::CreateTime(-1), "kafka:orders:2:15"),
            (Timestamp::NotAvailable, "kafka:orders:2:15"),
        ] {
            let record = OwnedMessage::new(None, None, "orders".into(), timestamp, 2, 15, None);
            let delivery = to_delivery(&record);
            assert_eq!(delivery.position.as_deref(), Some(position));
            assert_eq!(delivery.kafka_partition(), Some(2));
            assert_eq!(delivery.kafka_offset(), Some(15));
        }
    }
}
