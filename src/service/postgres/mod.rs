//! The service's access to PostgreSQL. It reads the catalog and executes plans, but plans nothing.

pub(crate) mod advisory_locks;
pub(crate) mod catalog;
pub(crate) mod change_policy;
pub(crate) mod citus;
mod connection;
pub(crate) mod ddl;
pub(crate) mod guard;
pub(crate) mod key_sql;
pub(crate) mod lock_table;
pub(crate) mod messages;
pub(crate) mod placeholders;
pub(crate) mod remedy_sql;
pub(crate) mod retries;
mod role;
pub(crate) mod run_lock;
pub(crate) mod scan_limit;
mod script;
pub(crate) mod standbys;
pub(crate) mod steps;
pub(crate) mod store;
mod template;
pub(crate) mod test_insert;
pub(crate) mod waits;
pub(crate) mod webhook_lock;

pub(crate) use self::{
    catalog::blockers::WaitsFor,
    connection::{
        ConnectionString, Contact, Database, Heartbeat, Session, SlotLength, UrlSource, WaitLog,
        environment, wait_for_connections_to_end,
    },
    role::Role,
    script::{Part, Script},
    steps::{History, Properties},
    store::{
        Store,
        events::{Audit, Event, EventKind, Level},
        pause::Pause,
        problems::OpenProblem,
        runs::{RunRecord, StepRecord},
    },
    template::{Sql, ToSql, sql, sql_file},
};
