//! The operator commands, one per file. The CLI and the HTTP API share them.

pub(crate) mod acknowledge;
pub(crate) mod history;
pub(crate) mod hold;
pub(crate) mod init;
pub(crate) mod message;
pub(crate) mod partitions;
pub(crate) mod pause;
pub(crate) mod policy;
pub(crate) mod preview;
pub(crate) mod repair;
pub(crate) mod runs;
pub(crate) mod unmanage;
pub(crate) mod wording;
