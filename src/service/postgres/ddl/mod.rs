//! The DDL for an inbox's objects, shared by maintenance steps, `inboxd init` and `inboxd adopt`.

pub(crate) mod alter;
pub(crate) mod comments;
pub(crate) mod default_table;
pub(crate) mod functions;
pub(crate) mod grants;
pub(crate) mod keep_while;
pub(crate) mod lock_limits;
pub(crate) mod partitions;
pub(crate) mod saved_rows;
pub(crate) mod schemas;
pub(crate) mod triggers;
