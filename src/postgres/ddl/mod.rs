//! The statements that create and change an inbox's objects. Steps, `init` and `adopt` share them.

pub(crate) mod alter;
pub(crate) mod comments;
pub(crate) mod default_table;
pub(crate) mod grants;
pub(crate) mod keep_while;
pub(crate) mod lock_limits;
pub(crate) mod partitions;
pub(crate) mod schemas;
pub(crate) mod triggers;
