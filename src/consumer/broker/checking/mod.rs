//! Checks the inbox and the consumer's name at the start, and the database during the run.

pub(super) mod check;
pub(super) mod full_pool;
pub(super) mod names;
