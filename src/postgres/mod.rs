//! Everything that talks to PostgreSQL. It reads facts and applies decisions, and makes none.

pub(crate) mod blockers;
pub(crate) mod catalog;
pub(crate) mod change_trigger;
pub(crate) mod citus;
pub(crate) mod comments;
mod connection_string;
pub(crate) mod ctid_check;
pub(crate) mod ddl;
mod deadline;
mod error;
mod failover;
pub(crate) mod guard;
pub(crate) mod keep_while;
pub(crate) mod key;
pub(crate) mod lock;
pub(crate) mod messages;
mod pooler;
pub(crate) mod privileges;
pub(crate) mod properties;
pub(crate) mod restore_key;
mod role;
pub(crate) mod schemas;
mod script;
mod session;
pub(crate) mod stalls;
pub(crate) mod statistics;
pub(crate) mod store;
mod template;

pub(crate) use self::{
    connection_string::ConnectionString,
    deadline::Heartbeat,
    error::{DbError, ErrorKind},
    failover::Database,
    role::Role,
    script::{Part, Script},
    session::Session,
    store::Store,
    template::{Sql, ToSql, sql, sql_file},
};
