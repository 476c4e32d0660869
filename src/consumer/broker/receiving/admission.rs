//! Finds the id, the ordering key and the inbox row of a delivery. If one of the user's functions
//! fails or panics, the message is queued with that error, and the run continues.

use std::sync::Arc;

use crate::consumer::{
    BoxError, Error, ErrorKind, Failure, Message, MessageId,
    broker::{
        delivery::{Delivery, RawDelivery},
        dispatching::queue::{Arrival, Held},
        panics,
        retrying::dead_letter,
        settings::Settings,
        source::Received,
    },
};

/// Prepares a message for the queue. One that must not reach the handler is queued too, with the
/// error for which it is rejected.
pub(crate) fn admit<R>(settings: &Settings, received: Received<R>) -> Arrival<R> {
    let mut arrival = to_arrival(settings, received);
    if arrival.received.limit.is_reached {
        // This is final even during a pause, because the broker is about to drop the message.
        let reason = "the message has been redelivered so often that it is close to the \
            queue's delivery limit; processing it may be crashing the consumer's process";
        arrival.message = Err(Error::new(ErrorKind::Rejected, Failure::reject(reason)));
    }
    arrival
}

/// Builds the row of a held message again if the function of a column has failed, because that
/// function may work by now. A final rejection stays.
///
/// A message whose ordering key is unknown keeps its error too. It has no place in the order, so
/// later messages with its key may have been processed already.
pub(crate) fn rebuild_failed_row<R>(settings: &Settings, held: &mut Held<R>) {
    if let Err(error) = &held.message
        && !error.is_final_rejection()
        && held.has_place_in_order
        && let Some(id) = &held.id
    {
        let delivery = held.delivery.clone().with_id(id.clone());
        held.message = panics::catch(|| inbox_row(settings, &delivery))
            .flatten()
            .map_err(|reason| Error::new(ErrorKind::Rejected, reason));
    }
}

/// Restores the identity of a replayed dead letter, and then calls the user's functions for the id,
/// the ordering key and the columns.
fn to_arrival<R>(settings: &Settings, mut received: Received<R>) -> Arrival<R> {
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
                has_place_in_order: false,
                message: Err(Error::new(ErrorKind::Rejected, reason)),
            };
        }
    };

    let mut delivery = received.delivery.with_id(id.clone());
    // The key is set from inside the closure, so that a message keeps its place in the order even
    // if its row then fails or panics.
    let mut ordering_key = None;
    let mut has_place_in_order = false;
    let row = panics::catch(|| {
        ordering_key = find_ordering_key(settings, &delivery);
        has_place_in_order = true;
        if delivery.key.is_none() {
            delivery.key = ordering_key.as_deref().map(Vec::from);
        }
        inbox_row(settings, &delivery)
    });
    received.delivery = delivery.into_raw();

    Arrival {
        received,
        id: Some(id),
        ordering_key,
        has_place_in_order,
        message: row
            .flatten()
            .map_err(|reason| Error::new(ErrorKind::Rejected, reason)),
    }
}

fn find_id(settings: &Settings, delivery: &RawDelivery) -> Result<MessageId, BoxError> {
    let id = panics::catch(|| settings.id_source.find(delivery))?;
    id.ok_or_else(|| settings.id_source.missing_id_reason().into())
}

fn find_ordering_key(settings: &Settings, delivery: &Delivery) -> Option<Arc<[u8]>> {
    match &settings.find_key {
        Some(find_key) => find_key(delivery).map(|key| key.as_bytes().into()),
        None => delivery.key.as_deref().map(Arc::from),
    }
}

/// Builds the row to insert into the inbox. Fails if the function of a column fails.
fn inbox_row(settings: &Settings, delivery: &Delivery) -> Result<Message, BoxError> {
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
