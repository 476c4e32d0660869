//! The second stage of a message: it waits in the queue, is processed in a transaction, and is
//! acknowledged.

pub(super) mod dispatcher;
mod handlers;
pub(super) mod progress;
pub(super) mod queue;
pub(super) mod span;
mod spare_leases;
pub(super) mod worker;
