//! Connections: from the URL to a session whose every statement has a role and a deadline.

mod deadline;
mod failover;
mod pooler;
mod session;
mod url;

pub(crate) use self::{
    deadline::Heartbeat, failover::Database, session::Session, url::ConnectionString,
};
