//! Finds the id, the ordering key and the inbox row of a delivery. If one of the user's functions
//! fails or panics, only that message is rejected.

use super::{
    dead_letter, delivery::Delivery, panics, queue::Arrival, settings::Settings, source::Receipt,
};
use crate::consumer::{BoxError, Error, ErrorKind, Message, MessageId};

pub(super) const RETURNED_TOO_OFTEN: &str =
    "the broker has delivered it too often; it may crash the process";

/// Prepares a delivery for the queue.
pub(super) fn admit<R: Receipt>(
    settings: &Settings,
    mut delivery: Delivery,
    receipt: R,
) -> Arrival<R> {
    dead_letter::restore(&mut delivery);
    delivery.attempt = 1;

    let mut arrival = Arrival {
        delivery,
        receipt,
        ordering_key: None,
        message: Err(Error::new(ErrorKind::Rejected, "it has no valid id")),
    };
    if let Err(reason) = panics::catch(|| describe(settings, &mut arrival)).flatten() {
        arrival.message = Err(Error::new(ErrorKind::Rejected, reason));
    }
    arrival
}

/// Fills in the arrival step by step, so that a rejected message keeps what was found before.
fn describe<R: Receipt>(settings: &Settings, arrival: &mut Arrival<R>) -> Result<(), BoxError> {
    let delivery = &mut arrival.delivery;
    let Some(id) = settings.id_source.find(delivery) else {
        return Ok(());
    };
    delivery.id = id.to_string();

    arrival.ordering_key = match &settings.find_key {
        Some(find_key) => find_key(delivery).map(String::into_bytes),
        None => delivery.key.clone(),
    };
    if delivery.key.is_none() {
        delivery.key.clone_from(&arrival.ordering_key);
    }

    if arrival.receipt.is_exhausted() {
        return Err(RETURNED_TOO_OFTEN.into());
    }
    arrival.message = Ok(inbox_row(settings, id, delivery)?);
    Ok(())
}

fn inbox_row(
    settings: &Settings,
    mut id: MessageId,
    delivery: &Delivery,
) -> Result<Message, BoxError> {
    if settings.has_own_ids {
        id = id.for_consumer(&settings.name);
    }
    let mut message = Message::new(id, &delivery.topic);
    if let Some(column) = &settings.name_column {
        message = message.with(column, &settings.name);
    }
    for (column, find_value) in &settings.columns {
        let value = find_value(delivery)?;
        message.columns.insert(column.clone(), value);
    }
    Ok(message)
}
