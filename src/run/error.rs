//! The errors of commands.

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
