//! Turns a database URL into a session, which runs each statement with a set role and a timeout.

mod deadline;
mod endpoint;
mod failover;
mod pooler;
mod session;
mod turns;
mod url;
mod url_source;

pub(crate) use self::{
    deadline::Heartbeat, failover::Database, session::Session, turns::TurnLength,
    url::ConnectionString, url_source::UrlSource,
};
