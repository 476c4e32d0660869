//! The guard in the database. `sql/guard/guard.sql` is its code, and `inbox/guard_state.rs` has its
//! state. Both always change in one transaction.

mod closing;
mod filter;
mod functions;
mod install;
mod opening;
mod reset;
mod writers;

pub(crate) use self::{
    closing::close_before,
    functions::report_bypass,
    install::{create, create_day_function, repair, triggers},
    opening::open,
    reset::{request_filter, reset},
};
