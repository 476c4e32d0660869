//! `inboxd serve`: the tasks that maintain a database, and the HTTP server that shows their state.

mod http;
mod managed_database;
mod metrics;
mod observer;
mod rates;
mod recorder;
mod run_reason;
mod scheduler;
mod serve;
mod set_up;
mod watchdog;
mod web_ui;
mod webhook;
mod webhook_client;

pub(crate) use self::{
    http::LocalAccess,
    serve::{configuration_errors, serve},
    set_up::InitMode,
};
