//! Translates a Kafka record into a delivery, and a delivery back into the record of a dead letter.
//! The delivery is the only copy of a record that the source keeps.

use std::fmt::Write;

use chrono::DateTime;
use rdkafka::{
    message::{Header, Headers, Message, OwnedHeaders},
    producer::FutureRecord,
};

use crate::consumer::broker::{delivery::RawDelivery, panics};

/// The usual length of a position without its topic.
const POSITION_BYTES: usize = 40;

/// What a delivery does not tell about its record.
pub(super) struct Origin {
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// A delivery without a key gets its ordering key, which its dead letter must not have.
    has_key: bool,
    /// The record's headers, if one of them is null. A delivery shows that value as an empty one.
    exact_headers: Option<OwnedHeaders>,
}

/// Copies a record out of librdkafka's memory. A null payload or header value becomes an empty one.
pub(super) fn copy(message: &impl Message) -> (RawDelivery, Origin) {
    let millis = message.timestamp().to_millis();
    let mut delivery = RawDelivery::new(message.topic(), message.payload().unwrap_or_default());
    delivery.is_tombstone = message.payload().is_none();
    delivery.key = message.key().map(<[u8]>::to_vec);
    delivery.timestamp = millis.and_then(DateTime::from_timestamp_millis);
    delivery.position = Some(position_of(message, &delivery.topic, millis));

    let headers = message.headers();
    delivery
        .headers
        .reserve_exact(headers.map_or(0, Headers::count));
    let mut has_null_header = false;
    for header in readable_headers(headers) {
        has_null_header |= header.value.is_none();
        let value = header.value.unwrap_or_default();
        delivery.headers.push((header.key.into(), value.into()));
    }
    let all_headers = || readable_headers(headers).fold(OwnedHeaders::new(), OwnedHeaders::insert);

    let origin = Origin {
        partition: message.partition(),
        offset: message.offset(),
        has_key: delivery.key.is_some(),
        exact_headers: has_null_header.then(all_headers),
    };
    (delivery, origin)
}

/// Estimates the memory that a record takes.
pub(super) fn size_in_bytes(delivery: &RawDelivery) -> usize {
    let key = delivery.key.as_ref().map_or(0, Vec::len);
    let headers: usize = delivery
        .headers
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    size_of_val(delivery) + key + delivery.payload.len() + headers
}

/// Offsets repeat in a topic that was truncated or created again, but the timestamps then differ.
fn position_of(message: &impl Message, topic: &str, millis: Option<i64>) -> String {
    let (partition, offset) = (message.partition(), message.offset());
    let mut position = String::with_capacity(topic.len() + POSITION_BYTES);
    // Writing to a string cannot fail.
    let _ = match millis {
        Some(millis) => write!(position, "kafka:{topic}@{millis}:{partition}:{offset}"),
        None => write!(position, "kafka:{topic}:{partition}:{offset}"),
    };
    position
}

/// Builds the dead letter of a record. `extra_headers` replace its own headers of the same name.
pub(super) fn dead_letter<'a>(
    topic: &'a str,
    delivery: &'a RawDelivery,
    origin: &Origin,
    extra_headers: &[(&str, String)],
) -> FutureRecord<'a, [u8], [u8]> {
    let mut headers: Vec<_> = match &origin.exact_headers {
        Some(exact) => exact.iter().collect(),
        None => delivery
            .headers
            .iter()
            .map(|(name, value)| header(name, value))
            .collect(),
    };
    headers.retain(|own| extra_headers.iter().all(|(name, _)| *name != own.key));
    for (name, value) in extra_headers {
        headers.push(header(name, value.as_bytes()));
    }

    FutureRecord {
        key: delivery.key.as_deref().filter(|_| origin.has_key),
        payload: (!delivery.is_tombstone).then_some(&delivery.payload),
        headers: Some(
            headers
                .into_iter()
                .fold(OwnedHeaders::new(), OwnedHeaders::insert),
        ),
        ..FutureRecord::to(topic)
    }
}

fn header<'a>(key: &'a str, value: &'a [u8]) -> Header<'a, &'a [u8]> {
    Header {
        key,
        value: Some(value),
    }
}

/// Returns a record's headers. Those whose name is not UTF-8 make rdkafka panic, and are skipped.
fn readable_headers(headers: Option<&impl Headers>) -> impl Iterator<Item = Header<'_, &[u8]>> {
    let count = headers.map_or(0, Headers::count);
    (0..count).filter_map(move |index| panics::catch(|| headers?.try_get(index)).ok()?)
}

#[cfg(test)]
mod tests {
    use rdkafka::{Timestamp, message::OwnedMessage};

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
            let (delivery, _) = copy(&record);
            assert_eq!(delivery.position.as_deref(), Some(position));
            assert_eq!(delivery.kafka_partition(), Some(2));
            assert_eq!(delivery.kafka_offset(), Some(15));
        }
    }
}
