//! Decides what happens after a failure: a retry, a pause of the consumer, or a dead letter.

pub(super) mod dead_letter;
pub(super) mod delivery_limit;
pub(super) mod lost_connection;
pub(super) mod pause;
pub(super) mod retry_limits;
#[cfg(test)]
mod simulation;
