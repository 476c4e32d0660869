//! Decides what happens after a failure: a retry, a pause of the consumer, or a dead letter.

pub(super) mod dead_letter;
pub(super) mod lost_connection;
pub(super) mod pause;
pub(super) mod quorum_queue_limits;
pub(super) mod retry_limits;
pub(super) mod returned;
#[cfg(test)]
mod simulation;
