//! Installs and updates the guard, the trigger that finds duplicates across partitions. Its code
//! (`sql/guard/guard.sql`) and its state (`inbox/guard_state.rs`) change in one transaction.

mod filter;
mod functions;
mod install;
mod writers;

pub(super) use self::functions::report_bypass;
pub(crate) use self::{
    functions::Guard,
    install::{create, create_day_function, triggers},
};
