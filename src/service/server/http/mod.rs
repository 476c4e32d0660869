//! The HTTP API. Status comes from the latest health check, and changes call `crate::service::commands`.

mod access;
mod error;
mod extract;
mod inboxes;
mod listener;
mod messages;
mod probes;
mod routes;
mod runs;
mod views;

pub(super) use self::{listener::listen, routes::router};
