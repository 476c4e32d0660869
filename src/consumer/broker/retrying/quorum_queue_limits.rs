//! How close a message is to the number of deliveries after which its broker drops it. Only a
//! quorum queue of RabbitMQ has such a limit, so this is not a part of the public `Receipt`.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::consumer::BoxError;

/// How close a message is to its queue's delivery limit. The default value means that the queue has
/// no limit.
#[derive(Debug, Default)]
pub(crate) struct DeliveryLimit {
    /// Whether the source watches a limit, on a message's deliveries or on how long it is held. The
    /// consumer must then take every message that the broker has sent, because one that waits in
    /// the client's buffer reaches the limit unseen.
    pub(crate) exists: bool,
    /// Set if the limit is near. If the message has to wait, it is then copied to the back of its
    /// queue, which resets its count.
    pub(crate) back_of_queue: Option<Box<dyn BackOfQueue>>,
    /// The broker is about to drop the message, so it is dead-lettered without another attempt.
    pub(crate) is_reached: bool,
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
