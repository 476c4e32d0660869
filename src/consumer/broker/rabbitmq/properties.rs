//! Translates the properties and headers of an AMQP message.

use std::mem;

use chrono::{DateTime, Utc};
use lapin::{
    BasicProperties,
    message::Delivery as AmqpMessage,
    types::{AMQPValue, FieldTable, ShortString},
};

use crate::consumer::{MessageId, broker::delivery::RawDelivery};

const DELIVERY_COUNT: &str = "x-delivery-count";

/// The delivery mode of a message that survives a restart of the broker.
const PERSISTENT: u8 = 2;

/// A property that is text. A handler sees it as a header, and a copy of the message keeps it.
struct TextProperty {
    header: &'static str,
    get: fn(&BasicProperties) -> &Option<ShortString>,
    set: fn(BasicProperties, ShortString) -> BasicProperties,
}

const TEXT_PROPERTIES: [TextProperty; 6] = [
    TextProperty {
        header: "content-type",
        get: BasicProperties::content_type,
        set: BasicProperties::with_content_type,
    },
    TextProperty {
        header: "content-encoding",
        get: BasicProperties::content_encoding,
        set: BasicProperties::with_content_encoding,
    },
    TextProperty {
        header: "correlation-id",
        get: BasicProperties::correlation_id,
        set: BasicProperties::with_correlation_id,
    },
    TextProperty {
        header: "reply-to",
        get: BasicProperties::reply_to,
        set: BasicProperties::with_reply_to,
    },
    TextProperty {
        header: "type",
        get: BasicProperties::kind,
        set: BasicProperties::with_type,
    },
    TextProperty {
        header: "app-id",
        get: BasicProperties::app_id,
        set: BasicProperties::with_app_id,
    },
];

/// How often a quorum queue has taken this message back. Other types of queue keep no count, but
/// any queue passes on the count of an earlier one with which the message was published.
pub(super) fn delivery_count(message: &AmqpMessage) -> u32 {
    if let Some(headers) = message.properties.headers()
        && let Some(AMQPValue::LongLongInt(count)) = headers.inner().get(DELIVERY_COUNT)
    {
        return u32::try_from(*count).unwrap_or(0);
    }
    0
}

/// Builds the delivery of a message, and moves the payload into it.
pub(super) fn take_delivery(message: &mut AmqpMessage) -> RawDelivery {
    // Without a routing key, as with a fanout exchange, the exchange's name serves as the topic.
    let topic = match message.routing_key.as_str() {
        "" => message.exchange.as_str(),
        routing_key => routing_key,
    };
    let properties = &message.properties;

    let mut delivery = RawDelivery::new(topic, mem::take(&mut message.data));
    delivery.headers = read_headers(properties);
    delivery.timestamp = read_timestamp(properties);
    delivery.id_property = properties
        .message_id()
        .as_ref()
        .and_then(|id| MessageId::from_text(id.as_str()).ok());
    delivery
}

fn read_timestamp(properties: &BasicProperties) -> Option<DateTime<Utc>> {
    let seconds = (*properties.timestamp())?;
    DateTime::from_timestamp(i64::try_from(seconds).ok()?, 0)
}

/// Lists the text properties and then the headers, as a handler sees them.
fn read_headers(properties: &BasicProperties) -> Vec<(String, Vec<u8>)> {
    let mut headers = Vec::new();
    for property in &TEXT_PROPERTIES {
        if let Some(text) = (property.get)(properties) {
            headers.push((property.header.to_owned(), text.as_str().into()));
        }
    }
    if let Some(table) = properties.headers() {
        for (name, value) in table.inner() {
            push_flattened(name.to_string(), value, &mut headers);
        }
    }
    headers
}

/// Adds a value to the headers. The items of an array or a table get names such as `x-death.0`.
fn push_flattened(name: String, value: &AMQPValue, headers: &mut Vec<(String, Vec<u8>)>) {
    match value {
        AMQPValue::FieldArray(array) => {
            for (index, item) in array.as_slice().iter().enumerate() {
                push_flattened(format!("{name}.{index}"), item, headers);
            }
        }
        AMQPValue::FieldTable(table) => {
            for (key, item) in table.inner() {
                push_flattened(format!("{name}.{key}"), item, headers);
            }
        }
        scalar => headers.push((name, to_bytes(scalar))),
    }
}

/// Returns strings as they are, and other scalar values as text.
fn to_bytes(scalar: &AMQPValue) -> Vec<u8> {
    let text = match scalar {
        AMQPValue::LongString(text) => return text.as_bytes().to_vec(),
        AMQPValue::ByteArray(bytes) => return bytes.as_slice().to_vec(),
        AMQPValue::ShortString(value) => value.to_string(),
        AMQPValue::Boolean(value) => value.to_string(),
        AMQPValue::ShortShortInt(value) => value.to_string(),
        AMQPValue::ShortShortUInt(value) => value.to_string(),
        AMQPValue::ShortInt(value) => value.to_string(),
        AMQPValue::ShortUInt(value) => value.to_string(),
        AMQPValue::LongInt(value) => value.to_string(),
        AMQPValue::LongUInt(value) => value.to_string(),
        AMQPValue::LongLongInt(value) => value.to_string(),
        AMQPValue::Float(value) => value.to_string(),
        AMQPValue::Double(value) => value.to_string(),
        AMQPValue::Timestamp(value) => value.to_string(),
        AMQPValue::DecimalValue(decimal) => format!("{}e-{}", decimal.value, decimal.scale),
        AMQPValue::Void | AMQPValue::FieldArray(_) | AMQPValue::FieldTable(_) => String::new(),
    };
    text.into_bytes()
}

/// Builds the properties for a copy of a message. The copy is always persistent.
///
/// It must not keep `expiration` (the copy would expire) or `user-id` (RabbitMQ would refuse it).
/// It keeps all other properties, and the headers that [`headers_for_copy`] selects.
pub(super) fn for_copy(
    original: &BasicProperties,
    extra_headers: &[(&str, String)],
) -> BasicProperties {
    let mut copy = BasicProperties::default()
        .with_headers(headers_for_copy(original, extra_headers))
        .with_delivery_mode(PERSISTENT);
    for property in &TEXT_PROPERTIES {
        if let Some(text) = (property.get)(original) {
            copy = (property.set)(copy, text.clone());
        }
    }
    if let Some(id) = original.message_id() {
        copy = copy.with_message_id(id.clone());
    }
    if let Some(priority) = original.priority() {
        copy = copy.with_priority(*priority);
    }
    if let Some(cluster) = original.cluster_id() {
        copy = copy.with_cluster_id(cluster.clone());
    }
    if let Some(timestamp) = original.timestamp() {
        copy = copy.with_timestamp(*timestamp);
    }
    copy
}

/// Copies the headers, and adds `extra_headers`. `CC` and `BCC` are left out, because they would
/// route the copy to other queues. So is the delivery count, which starts again for the copy.
fn headers_for_copy(original: &BasicProperties, extra_headers: &[(&str, String)]) -> FieldTable {
    let mut headers = FieldTable::default();
    if let Some(table) = original.headers() {
        for (name, value) in table.inner() {
            if !matches!(name.as_str(), "CC" | "BCC" | DELIVERY_COUNT) {
                headers.insert(name.clone(), value.clone());
            }
        }
    }
    for (name, value) in extra_headers {
        headers.insert((*name).into(), AMQPValue::LongString(value.as_str().into()));
    }
    headers
}
