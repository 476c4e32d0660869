//! Finds the id, the ordering key and the inbox row of a delivery. If one of the user's functions
//! fails or panics, only that message is rejected.

use super::{
    dead_letter,
    delivery::{Delivery, RawDelivery},
    delivery_limit::DeliveryLimit,
    panics,
    queue::Arrival,
    settings::Settings,
    source::Received,
};
use crate::consumer::{BoxError, Error, ErrorKind, Message, MessageId};

/// Prepares a message for the queue. One without a valid id or inbox row is queued too, with the
/// error for which it must be dead-lettered.
pub(super) fn admit<R>(settings: &Settings, mut received: Received<R>) -> Arrival<R> {
    dead_letter::restore_identity(&mut received.delivery);
    // The consumer counts attempts itself, whatever number the source has set.
    received.delivery.attempt = 1;

    let id = match find_id(settings, &received.delivery) {
        Ok(id) => id,
        Err(reason) => {
            return Arrival {
                received,
                id: None,
                ordering_key: None,
                message: Err(Error::new(ErrorKind::Rejected, reason)),
            };
        }
    };

    let mut delivery = received.delivery.with_id(id.clone());
    // The key is set from inside the closure, so that a message keeps its place in the order even
    // if its row then fails or panics.
    let mut ordering_key = None;
    let row = panics::catch(|| {
        ordering_key = find_ordering_key(settings, &delivery);
        if delivery.key.is_none() {
            delivery.key.clone_from(&ordering_key);
        }
        inbox_row(settings, &delivery, &received.limit)
    });
    received.delivery = delivery.into_raw();

    Arrival {
        received,
        id: Some(id),
        ordering_key,
        message: row
            .flatten()
            .map_err(|reason| Error::new(ErrorKind::Rejected, reason)),
    }
}

fn find_id(settings: &Settings, delivery: &RawDelivery) -> Result<MessageId, BoxError> {
    let id = panics::catch(|| settings.id_source.find(delivery))?;
    id.ok_or_else(|| "it has no valid id".into())
}

fn find_ordering_key(settings: &Settings, delivery: &Delivery) -> Option<Vec<u8>> {
    match &settings.find_key {
        Some(find_key) => find_key(delivery).map(String::into_bytes),
        None => delivery.key.clone(),
    }
}

/// Builds the row to insert into the inbox. Fails if the function of a column fails, or if the
/// message has reached the broker's delivery limit. Either error dead-letters the message.
fn inbox_row(
    settings: &Settings,
    delivery: &Delivery,
    limit: &DeliveryLimit,
) -> Result<Message, BoxError> {
    if let DeliveryLimit::Reached = limit {
        return Err("the broker has delivered it too often; it may crash the process".into());
    }

    let mut message = Message::new(delivery.id.clone(), &delivery.topic);
    if let Some(column) = &settings.name_column {
        message = message.with(column, &settings.name);
    }
    for (column, find_value) in &settings.columns {
        let value = find_value(delivery)?;
        message.columns.insert(column.clone(), value);
    }
    Ok(message)
}
