//! The first stage of a message: it is taken from the broker, and gets its id and ordering key.

pub(super) mod admission;
pub(super) mod id_source;
pub(super) mod receiver;
#[cfg(any(feature = "nats", feature = "rabbitmq"))]
pub(super) mod stalls;
