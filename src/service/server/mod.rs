//! `inboxd serve`: the tasks that maintain a database, and the HTTP server that shows their state.

mod http;
mod managed_database;
mod metrics;
mod observer;
mod page;
mod rates;
mod recorder;
mod run_reason;
mod scheduler;
mod serve;
mod set_up;
mod watchdog;
mod webhook;

pub(crate) use self::{serve::serve, set_up::InitMode};
