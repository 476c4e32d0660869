//! The guard in the database. `sql/guard/guard.sql` is its code, and `inbox/guard_state.rs` has its
//! state. Both always change in one transaction.

mod filter;
mod functions;
mod install;
mod writers;

pub(super) use self::functions::{Guard, report_bypass};
pub(crate) use self::install::{create, create_day_function, triggers};
