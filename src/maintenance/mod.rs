//! What inboxd does to a database: one module for each command. The CLI and the API share them.

pub(crate) mod acknowledge;
pub(crate) mod adopt;
mod apply;
pub(crate) mod default_table;
mod history;
pub(crate) mod hold;
pub(crate) mod init;
pub(crate) mod message;
mod observe;
pub(crate) mod pause;
pub(crate) mod policy;
pub(crate) mod preview;
pub(crate) mod repair;
pub(crate) mod retry;
pub(crate) mod run;
pub(crate) mod unmanage;

pub(crate) use self::observe::{Metadata, Observation, observe};
use crate::postgres::DbError;

/// Why an operator's command has changed nothing.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
    #[error("a transaction is processing this message now: try again later")]
    InProgress,
    #[error(transparent)]
    Database(#[from] DbError),
}
