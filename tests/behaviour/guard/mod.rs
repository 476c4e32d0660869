//! The guard: what it lets pass, what it refuses, and whom it lets wait.

mod bulk_loads;
mod duplicates;
mod filter;
pub(crate) mod lock_timeouts;
mod locks;
mod midnight;
mod migrations;
mod traps;
mod updates;
