//! Turns a database URL into a session, which runs each statement with a set role and a timeout.

mod deadline;
mod endpoint;
mod failover;
mod pooler;
mod scan_limit;
mod session;
mod url;
mod url_source;

pub(crate) use self::{
    deadline::Heartbeat, failover::Database, scan_limit::Queue, session::Session,
    url::ConnectionString, url_source::UrlSource,
};
