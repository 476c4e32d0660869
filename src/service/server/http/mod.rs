//! The HTTP API. The status comes from the latest health check, and each change calls a command.

mod access;
mod error;
mod extract;
mod for_people;
mod healthz;
mod inboxes;
mod listener;
mod messages;
mod no_effect;
mod openapi;
mod result_text;
mod routes;
mod runs;
mod shutdown;
mod unknown_input;
mod views;

pub(crate) use self::access::LocalAccess;
pub(super) use self::{access::Access, listener::listen, routes::router};
