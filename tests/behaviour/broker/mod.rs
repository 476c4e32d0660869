//! The consumer for brokers, with a source in memory. `tests/compatibility` has the real brokers.

mod acknowledgements;
mod batches;
mod example;
mod handlers;
mod health;
mod indexes;
mod leases;
mod names;
mod pause;
mod rules;
mod silence;
mod slowness;
mod telemetry;

use crate::support::broker::*;
