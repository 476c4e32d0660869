//! The partitions of an inbox as plain values: days, names, ranges, the policy, and the plan that follows from them.
//!
//! Nothing here reads a clock or a database.

mod day;
mod name;
#[cfg(feature = "service")]
mod policy;
#[cfg(feature = "service")]
mod range;
#[cfg(feature = "service")]
mod state;

pub(crate) use day::Day;
#[cfg(feature = "service")]
pub(crate) use name::quote;
pub use name::{InvalidTable, TableName};
#[cfg(feature = "service")]
pub(crate) use {
    policy::{Maintenance, OnExpiry, PartitionBy, Policy},
    range::{Range, first_uuid},
    state::{Defects, Expiry, GuardState, InboxState, Parent, Partition, Place},
};
