//! Turns a database URL into a session, which runs each statement with a set role and a timeout.

mod citus;
mod contact;
mod database;
mod deadline;
mod endpoint;
pub(crate) mod environment;
mod link;
mod pooler;
mod roots;
mod session;
mod slots;
mod tls;
mod tls_settings;
mod url;
mod url_source;
mod wait_log;

pub(crate) use self::{
    contact::Contact, database::Database, deadline::Heartbeat, link::wait_for_connections_to_end,
    session::Session, slots::SlotLength, url::ConnectionString, url_source::UrlSource,
    wait_log::WaitLog,
};
