//! The HTTP interface. The state is served from the latest snapshot, and changes go to `commands`.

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
