//! The error type of the consumer library.

use std::{error::Error as StdError, fmt, sync::Arc, time::Duration};

use super::{
    causes::{self, BoxError},
    classify::{self, Stage},
    failure::Request,
    kind::ErrorKind,
    retry_rules::Disposition,
};

const MISSING_INBOX_REMEDY: &str =
    "create the inbox with `inboxd init`, or correct the name given to Inbox::new";

const POOL_TIMEOUT_REMEDY: &str = "check whether the server accepts new connections, and whether \
    the pool's connections are all in use or have gone silent";

pub(super) const SESSION_TIMEOUT_REMEDY: &str = "make the handler faster, or raise \
    idle_in_transaction_session_timeout or transaction_timeout for the consumer's role";

/// The error that is returned when a message could not be processed.
///
/// The handler's work and the message's inbox row are rolled back, unless the kind is
/// [`ErrorKind::CommitUnknown`]. In that case, they may have been committed.
///
/// The error's text includes the texts of all underlying errors. Its `source` method returns only
/// the [`ErrorKind`], so that a report of the whole error chain does not repeat those texts. To
/// obtain an underlying error, use [`Error::find`].
#[derive(Debug, Clone)]
pub struct Error {
    pub(super) kind: ErrorKind,
    /// Whether the transaction has lost its connection.
    pub(super) is_connection_lost: bool,
    cause: Arc<dyn StdError + Send + Sync>,
    /// The end of the text, if this error has a remedy that its kind does not have.
    remedy: Option<&'static str>,
}

impl Error {
    /// Returns the category of this error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns what your code should do with the message that failed. Never acknowledge that
    /// message as processed, and on Kafka commit no later offset until it is finished.
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        Disposition::of(self.kind)
    }

    /// Returns the delay that the handler requested with
    /// [`Failure::retry_after`](super::Failure::retry_after), if the kind is
    /// [`ErrorKind::Postponed`]. Returns `None` if the handler requested no delay.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        match self.find()? {
            Request::RetryAfter(pause, _) => Some(*pause),
            Request::Reject(_) | Request::Retry(_) => None,
        }
    }

    /// Returns the first underlying error that has the type `T`, such as the handler's own error.
    /// Returns `None` if there is no such error.
    #[must_use]
    pub fn find<T: StdError + 'static>(&self) -> Option<&T> {
        causes::find(&*self.cause)
    }

    pub(super) fn new(kind: ErrorKind, cause: impl Into<BoxError>) -> Self {
        Self {
            kind,
            is_connection_lost: false,
            cause: Arc::from(cause.into()),
            remedy: None,
        }
    }

    /// Creates an error whose kind follows from its cause, and from the stage that has failed.
    pub(super) fn from_stage(stage: Stage, cause: impl Into<BoxError>) -> Self {
        let cause = cause.into();
        let mut error = Self::new(classify::kind_of(stage, &*cause), cause);
        if error.is_session_timeout() {
            error.remedy = Some(SESSION_TIMEOUT_REMEDY);
        }
        error
    }

    /// Classifies the failure of one of the library's own statements, such as a claim. Do not use
    /// `?` for those, because it takes the error for a handler's.
    pub(super) fn from_own_statement(cause: sqlx::Error) -> Self {
        Self::from_stage(Stage::Claim, cause)
    }

    pub(super) fn misconfigured(reason: impl Into<BoxError>) -> Self {
        Self::new(ErrorKind::Misconfigured, reason)
    }

    /// Adds the remedy for a missing inbox, if a table is missing. Call it only for a statement on
    /// the inbox, because the remedy is wrong for a handler's table.
    pub(super) fn explain_missing_inbox(mut self) -> Self {
        if classify::is_missing_table(&*self.cause) {
            self.remedy = Some(MISSING_INBOX_REMEDY);
        }
        self
    }

    /// Adds the possible causes to a timeout of the pool, for which sqlx gives none.
    pub(super) fn explain_pool_timeout(mut self) -> Self {
        if let Some(sqlx::Error::PoolTimedOut) = self.find() {
            self.remedy = Some(POOL_TIMEOUT_REMEDY);
        }
        self
    }

    /// The name of the table that the server's error concerns, without its schema.
    pub(super) fn table(&self) -> Option<&str> {
        causes::server_error(&*self.cause)?.table()
    }

    /// Whether the cause is an error that the database has sent.
    pub(super) fn is_from_server(&self) -> bool {
        causes::server_error(&*self.cause).is_some()
    }

    /// Whether the server says that it has ended the session because the handler was too slow.
    pub(super) fn is_session_timeout(&self) -> bool {
        self.kind == ErrorKind::TimedOut && self.is_from_server()
    }

    pub(super) fn is_statement_timeout(&self) -> bool {
        classify::is_statement_timeout(&*self.cause)
    }

    /// Whether a new connection may help. It may reach a new primary, and it has no stale prepared
    /// statements.
    pub(super) fn needs_new_connection(&self) -> bool {
        self.kind == ErrorKind::Unavailable
            || classify::may_be_stale_statement(&*self.cause)
            || self.find().is_some_and(Self::needs_new_connection)
    }
}

impl From<sqlx::Error> for Error {
    /// Classifies the error as if a handler had returned it. This lets a function that returns this
    /// error type use `?` on its own queries.
    fn from(error: sqlx::Error) -> Self {
        Self::from_stage(Stage::Handler, error)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&causes::describe(self.kind.description(), &*self.cause))?;
        if let Some(remedy) = self.remedy {
            write!(f, "; {remedy}")?;
        }
        Ok(())
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&self.kind)
    }
}
