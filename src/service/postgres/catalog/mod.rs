//! Reads PostgreSQL's catalog and statistics with the queries of `sql/catalog`. It changes nothing.

pub(crate) mod blockers;
mod empty_tables;
mod sequences;
mod server;
pub(crate) mod stalls;
pub(crate) mod statistics;
mod tables;

pub(crate) use self::{
    sequences::{Search, lagging_sequences},
    server::{
        Connections, ServerState, connections, may_create_in, recent_wraparound, require_roles,
        restore_clients, server_state, today,
    },
    tables::{Unvalidated, find_table, table, tables, unvalidated, version},
};
