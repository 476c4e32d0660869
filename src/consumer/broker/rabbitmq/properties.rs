//! Translates the properties and headers of an AMQP message.

use chrono::DateTime;
use lapin::{
    BasicProperties,
    message::Delivery as AmqpMessage,
    types::{AMQPValue, FieldTable, ShortString},
};

use super::Delivery;

const DELIVERY_COUNT: &str = "x-delivery-count";

/// How often a quorum queue has taken this message back. Other queues do not count.
pub(super) fn returns(message: &AmqpMessage) -> u32 {
    let headers = message.properties.headers().as_ref();
    match headers.and_then(|headers| headers.inner().get(DELIVERY_COUNT)) {
        // On a first delivery, the header can only be left over from another queue.
        Some(AMQPValue::LongLongInt(count)) if message.redelivered => {
            u32::try_from(*count).unwrap_or(0)
        }
        _ => 0,
    }
}

type Setter = fn(BasicProperties, ShortString) -> BasicProperties;

/// The properties that are text, each with the name of the header as which a handler sees it.
fn texts(own: &BasicProperties) -> [(&'static str, &Option<ShortString>, Setter); 6] {
    type P = BasicProperties;
    [
        ("content-type", own.content_type(), P::with_content_type),
        (
            "content-encoding",
            own.content_encoding(),
            P::with_content_encoding,
        ),
        (
            "correlation-id",
            own.correlation_id(),
            P::with_correlation_id,
        ),
        ("reply-to", own.reply_to(), P::with_reply_to),
        ("type", own.kind(), P::with_type),
        ("app-id", own.app_id(), P::with_app_id),
    ]
}

pub(super) fn delivery(message: &mut AmqpMessage) -> Delivery {
    let properties = &message.properties;
    let mut headers = Vec::new();
    for (name, value, _) in texts(properties) {
        headers.extend(value.iter().map(|text| (name.into(), text.as_str().into())));
    }
    for (name, value) in properties.headers().iter().flat_map(FieldTable::inner) {
        flatten(name.to_string(), value, &mut headers);
    }
    // Without a routing key, as with a fanout exchange, the exchange's name serves as the topic.
    let topic = match message.routing_key.as_str() {
        "" => message.exchange.as_str(),
        routing_key => routing_key,
    };
    let time = |seconds: u64| DateTime::from_timestamp(seconds.try_into().ok()?, 0);
    Delivery {
        headers,
        timestamp: properties.timestamp().and_then(time),
        id_property: properties.message_id().as_ref().map(ToString::to_string),
        ..Delivery::new(topic, std::mem::take(&mut message.data))
    }
}

fn flatten(name: String, value: &AMQPValue, headers: &mut Vec<(String, Vec<u8>)>) {
    let text = match value {
        AMQPValue::LongString(text) => return headers.push((name, text.as_bytes().to_vec())),
        AMQPValue::ByteArray(bytes) => return headers.push((name, bytes.as_slice().to_vec())),
        AMQPValue::FieldArray(array) => {
            let items = array.as_slice().iter().enumerate();
            return items.for_each(|(n, item)| flatten(format!("{name}.{n}"), item, headers));
        }
        AMQPValue::FieldTable(table) => {
            let items = table.inner().iter();
            return items.for_each(|(key, item)| flatten(format!("{name}.{key}"), item, headers));
        }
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
        AMQPValue::Void => String::new(),
    };
    headers.push((name, text.into()));
}

/// Copies a message's properties, except its delivery count, `expiration` (the copy would expire),
/// `user-id` (RabbitMQ would refuse it), and `CC` and `BCC` (they would route it to other queues).
pub(super) fn for_copy(own: &BasicProperties, further: &[(&str, String)]) -> BasicProperties {
    let mut headers = own.headers().clone().unwrap_or_default().inner().clone();
    headers.retain(|name, _| !["CC", "BCC", DELIVERY_COUNT].contains(&name.as_str()));
    for (name, value) in further {
        headers.insert((*name).into(), AMQPValue::LongString(value.as_str().into()));
    }
    let persistent = 2;
    let mut properties = BasicProperties::default()
        .with_headers(headers.into())
        .with_delivery_mode(persistent);
    for (_, value, set) in texts(own) {
        properties = value.iter().cloned().fold(properties, set);
    }
    if let Some(id) = own.message_id() {
        properties = properties.with_message_id(id.clone());
    }
    match own.timestamp() {
        Some(timestamp) => properties.with_timestamp(*timestamp),
        None => properties,
    }
}
