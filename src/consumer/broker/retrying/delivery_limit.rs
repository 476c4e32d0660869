//! How close a message is to the number of deliveries after which its broker drops it. Only a
//! quorum queue of RabbitMQ has such a limit, so this is not a part of the public `Receipt`.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::consumer::BoxError;

#[derive(Debug)]
#[cfg_attr(not(feature = "rabbitmq"), allow(dead_code))]
pub(crate) enum DeliveryLimit {
    /// The queue has no limit, or the message has not returned often.
    Far,
    /// If the message has to wait, it is copied to the back of its queue, which resets its count.
    Near(Box<dyn BackOfQueue>),
    /// The broker is about to drop the message, so it is dead-lettered without another attempt.
    Reached,
}

/// Publishes a copy of one message to the queue that it came from.
pub(crate) trait BackOfQueue: fmt::Debug + Send + Sync {
    /// Adds the headers to the copy, and waits for the broker's confirmation.
    fn publish<'a>(
        &'a self,
        payload: &'a [u8],
        headers: &'a [(&'static str, String)],
    ) -> BoxFuture<'a, Result<(), BoxError>>;
}
